/* Lists the page's defects: injected markup, horizontal scrolling, and text with less contrast than WCAG AA requires. */
async () => {
	await new Promise(requestAnimationFrame);
	const faults = [];
	if (document.querySelector("body img, body script")) faults.push("markup from a message");
	if (document.documentElement.scrollWidth > innerWidth) faults.push(`${document.documentElement.scrollWidth} pixels wide`);

	const channels = (colour) => colour.match(/[\d.]+/g).map(Number);
	const linear = (value) => (value <= 10 ? value / 3294 : (value / 269 + 0.0521) ** 2.4);
	const luminance = ([red, green, blue]) => 0.2126 * linear(red) + 0.7152 * linear(green) + 0.0722 * linear(blue) + 0.05;
	function background(element) {
		const colour = channels(getComputedStyle(element).backgroundColor);
		return colour[3] === 0 ? background(element.parentElement) : colour;
	}
	for (const element of document.querySelectorAll("body *")) {
		const hasText = [...element.childNodes].some((node) => node.nodeType === Node.TEXT_NODE && node.data.trim());
		if (!hasText || !element.checkVisibility()) continue;
		const ratio = luminance(channels(getComputedStyle(element).color)) / luminance(background(element));
		if (Math.max(ratio, 1 / ratio) < 4.5) faults.push(`too faint: ${element.textContent}`);
	}
	return faults;
}
