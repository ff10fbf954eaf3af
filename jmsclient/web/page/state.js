/* All that the page knows is one object. Whoever changes it calls `render`. */

export const page = {
	now: null, // the last answer about the first view
	updatedAt: Date.now(), // when that came
	locked: false, // nothing is shown before somebody gives a token
	path: [], // the address: the view, and what is open in it
	problems: new Map(), // shown since this view was opened; what is over stays, ticked, so that nothing moves under a finger
	filter: "",
	// Each of the next four is null, or { of, waits }, { of, error, status }, or the server's answer with `of`: what was asked.
	list: null,
	reasons: null,
	message: null,
	holders: null,
	newCounts: { in_doubt: 0, dead_letter: 0 }, // since the lists were read
	selected: new Set(),
	handled: new Map(), // by key, what was done with a message or a reason since the lists were read
};

export const render = () => dispatchEvent(new Event("render"));
export const hashFor = (...path) => "#/" + path.map(encodeURIComponent).join("/");
export const wideScreen = matchMedia("(min-width: 900px)");

export function clearLists() {
	Object.assign(page, { list: null, reasons: null, message: null, newCounts: { in_doubt: 0, dead_letter: 0 } });
	page.handled.clear();
	page.selected.clear();
}
