/* Components for the overview's tables and charts. */

import { h, icon, wrappable } from "./elements.js";
import { hashFor, page, wideScreen } from "./state.js";
import { number, rate } from "./words.js";

/** Return the SVG path of a chart line. Unknown values leave a gap, and an isolated point is drawn as a short stroke. */
function linePath(values, width, height, scale) {
	const x = (index) => (((index + 1) * width) / values.length).toFixed(1);
	const y = (value) => (height - 1.5 - (value / scale) * (height - 3)).toFixed(1);
	const begin = (value, index) => (values[index - 1] == null ? `M${x(index - 1)} ${y(value)}` : "");
	return values.map((value, index) => (value == null ? "" : `${begin(value, index)}L${x(index)} ${y(value)}`)).join("");
}

/** Return a sparkline of the queue depth. The scale reaches at least 60, so that a quiet queue looks flat. */
export function sparkline({ waiting }, name) {
	const path = linePath(waiting, 112, 28, Math.max(60, ...waiting));
	const label = `${name}, waiting: from ${number(waiting.find((value) => value != null))} to ${number(waiting.at(-1))} now`;
	return h(
		"svg",
		{ class: "spark", viewBox: "0 0 112 28", role: "img", "aria-label": label },
		h("path", { class: "ground", d: "M0 26.5H112" }),
		h("path", { class: "area", d: path.replace(/M(\S+) [^M]*/g, "$&V27H$1Z") }),
		h("path", { d: path }),
	);
}

export function rateChart(chart) {
	const scale = Math.max(1, ...chart.in, ...chart.out);
	const draw = (series, name) => h("path", { class: name, d: linePath(series, 600, 90, scale) });
	return h(
		"figure",
		null,
		h(
			"figcaption",
			null,
			h("span", { class: "key in" }, `in ${rate(chart.in.at(-1))} per second`),
			h("span", { class: "key out" }, `out ${rate(chart.out.at(-1))} per second`),
		),
		h(
			"svg",
			{ class: "flow", viewBox: "0 0 600 90", preserveAspectRatio: "none", "aria-hidden": "true" },
			draw(chart.in, "in"),
			draw(chart.out, "out"),
		),
		h("p", { class: "axis", "aria-hidden": "true" }, h("span", null, "10 min ago"), h("span", null, "now")),
	);
}

export function table(title, id, headings, rows, emptyText) {
	return h(
		"section",
		{ key: id, class: "part", "aria-labelledby": id },
		h("h2", { id }, title),
		rows.length
			? h(
					"table",
					{ class: id },
					h(
						"thead",
						null,
						h(
							"tr",
							null,
							headings.map(([name, kind]) => h("th", { scope: "col", class: kind }, name)),
						),
					),
					h("tbody", null, rows),
				)
			: h("p", { class: "none" }, emptyText),
	);
}
/** Return an expandable row. Its link covers the whole row, so that a tap or Enter shows the details. */
export function row(key, name, note, cells, details) {
	const open = page.path[1] === key;
	const problem = page.now.problems.find((item) => item.about === key);
	return [
		h(
			"tr",
			{ key, class: open && "open" },
			h(
				"th",
				{ scope: "row" },
				h(
					"a",
					{ href: open ? hashFor("now") : hashFor("now", key), "data-row": key, "aria-expanded": String(open) },
					wrappable(name),
				),
				problem && icon(problem.level),
				h("small", null, note),
			),
			cells,
		),
		open &&
			h(
				"tr",
				{ key: "more", class: "more" },
				wholeRowCell(
					cells.map((item) => item.attrs.class),
					details(),
				),
			),
	];
}
/** Return a cell that spans the name and the visible columns. `kinds` holds the classes of each column. */
export const wholeRowCell = (kinds, ...content) =>
	h("td", { colspan: 1 + kinds.filter((kind) => wideScreen.matches || !kind.includes("wide")).length }, content);
export const cell = (value, kind) => h("td", { class: value === "0" ? kind + " zero" : kind }, value);
