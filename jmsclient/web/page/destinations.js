/* The destination table: queue depths, in-flight messages and their consumers, and the pause controls. */

import { button, h } from "./elements.js";
import { openStream, performAction } from "./server.js";
import { page, render } from "./state.js";
import { cell, rateChart, row, sparkline, table, wholeRowCell } from "./tables.js";
import { PENDING_KINDS, number, pluralize, rate } from "./words.js";

const pendingSummary = (destination) =>
	Object.entries(destination.pending_by_kind)
		.map(([kind, count]) => `${number(count)} ${PENDING_KINDS[kind][0]}`)
		.join(", ");
const subscriptionSummary = (destination) =>
	Object.entries(destination.subscriptions ?? {})
		.map(([name, waiting]) => `subscription ${name}${waiting === null ? "" : `: ${number(waiting)} waiting`}`)
		.join(", ");
const pauseSummary = (destination) =>
	[
		destination.consumption_paused && "consumption paused",
		destination.production_paused && "production paused",
		destination.insertion_paused && "insertion paused",
	]
		.filter(Boolean)
		.join(", ");

function waiting({ messages_current: depth, messages_at_least: bound }) {
	if (depth != null) return number(depth);
	return h("span", null, h("small", { class: "qualifier" }, bound ? "at least " : "unknown"), bound && number(bound));
}

/** Each column's heading, its classes, the statistic that it needs from the broker, and its content. */
const COLUMNS = [
	["10 minutes", "chart", "messages_current", (item) => item.chart && sparkline(item.chart, item.name)],
	["Waiting", "number main", null, waiting],
	["In/s", "number wide", "messages_received", (item) => rate(item.rate_in)],
	["Out/s", "number wide", "messages_received", (item) => rate(item.rate_out)],
	["In flight", "number wide", "messages_pending", (item) => number(item.messages_pending)],
	["In-flight detail", "kinds wide", "messages_pending", pendingSummary],
];

let unfolded = false; // whether the destinations that the service is not known to use are shown
let revealedPath = null; // the last route that led to one of them, so that the user can fold it away again

/** Unfold the other destinations once if the route leads to one of them, as a problem's link does. */
function revealRouted(others) {
	if (revealedPath === page.path || !others.some(({ key }) => page.path[1] === `destination:${key}`)) return;
	revealedPath = page.path;
	unfolded ||= !page.filter;
}

/** Return the button that stands for `count` other destinations, followed by the rows of `others` if they are unfolded. */
function foldRows(others, count, kinds, destinationRow) {
	const toggle = () => ((unfolded = !unfolded), render());
	const attributes = { "aria-expanded": String(unfolded), "data-row": "fold" };
	const line = (key, content) => h("tr", { key, class: key }, wholeRowCell(kinds, content));
	const rest = `${number(count - others.length)} more. Use the filter to find them.`;
	return [
		line("fold", button(pluralize(count, "other destination"), toggle, attributes)),
		unfolded && others.map(destinationRow),
		unfolded && count > others.length && line("rest", h("p", { class: "none" }, rest)),
	];
}

export function destinationsTable({ total, items, error }) {
	// A destination that was never used has zeros for every statistic, so only the others show what the broker reports.
	const measured = items.filter((item) => item.exists);
	const columns = COLUMNS.filter(([, , statistic]) => !statistic || !measured.length || measured.some((item) => item[statistic] != null));
	const destinationRow = (destination) =>
		row(
			`destination:${destination.key}`,
			destination.name,
			pauseSummary(destination) ||
				(subscriptionSummary(destination) && h("span", { class: "from" }, subscriptionSummary(destination))) ||
				(destination.messages_pending != null && h("span", { class: "narrow" }, `${number(destination.messages_pending)} in flight`)),
			columns.map(([, kind, , content]) => cell(content(destination), kind)),
			() => destinationDetails(destination),
		);
	const used = items.filter((item) => item.used);
	const others = items.filter((item) => !item.used);
	const kinds = columns.map(([, kind]) => kind);
	revealRouted(others);
	const rows =
		page.filter || !others.length
			? items.map(destinationRow)
			: [...used.map(destinationRow), ...foldRows(others, total - used.length, kinds, destinationRow)];
	const headings = [["Destination"], ...columns.map(([heading, kind]) => [heading, kind])];
	const section = table(
		"Destinations",
		"destinations",
		headings,
		rows,
		error
			? "The broker is not responding."
			: page.filter
				? `No destination has “${page.filter}” in its name.`
				: "No destinations yet. Start a trigger or send a message.",
	);
	if ((total > items.length && !error) || page.filter)
		section.children.splice(
			1,
			0,
			h(
				"p",
				{ key: "filter", class: "filter" },
				h("input", {
					type: "search",
					"aria-label": "Filter destinations",
					placeholder: `Filter ${number(total)} destinations`,
					value: page.filter,
					oninput: (event) => ((page.filter = event.target.value), openStream()),
				}),
			),
		);
	return section;
}

function destinationDetails(destination) {
	const pauseControl = (kind, description) =>
		destination.pause_kinds.includes(kind) &&
		h(
			"li",
			null,
			button(`${destination[kind + "_paused"] ? "Resume" : "Pause"} ${kind}`, () =>
				performAction({ act: `${destination[kind + "_paused"] ? "resume" : "pause"}_${kind}`, on: [destination.key] }),
			),
			h("span", null, description),
		);
	const pending = Object.entries(destination.pending_by_kind);
	return h(
		"div",
		{ class: "details" },
		destination.chart ? rateChart(destination.chart) : h("p", { class: "none" }, "The broker provides no statistics to this user."),
		h(
			"div",
			null,
			h("h3", null, "In flight"),
			pending.length
				? h(
						"dl",
						{ class: "figures" },
						pending.map(([kind, count]) =>
							h("div", { title: PENDING_KINDS[kind][1] }, h("dt", null, PENDING_KINDS[kind][0]), h("dd", null, number(count))),
						),
					)
				: h("p", null, destination.messages_pending === 0 ? "None." : "Unknown."),
		),
		// Without statistics, the page cannot tell whether the destination is paused, or whether this user may pause it.
		destination.chart &&
			destination.pause_kinds.length > 0 &&
			h(
				"ul",
				{ class: "acts" },
				pauseControl("consumption", "Stops delivery; sends are still accepted."),
				pauseControl("production", "Refuses new sends; delivery continues."),
			),
		page.holders?.items?.length > 0 &&
			h("ul", { class: "runs", "aria-label": "Consumers holding messages" }, page.holders.items.map(holderRow)),
	);
}

function holderRow(holder) {
	const name = holder.host ? `${holder.host}:${holder.process}` : (holder.client ?? holder.address ?? holder.owner);
	const consequence = { consumer: " That consumer is closed.", connection: " Its whole connection is closed." }[holder.ends] ?? "";
	const confirmation = {
		title: `Release the messages of ${name}?`,
		yes: "Release",
		text: `All are redelivered, including those being handled.${consequence}`,
	};
	async function release() {
		if ((await performAction({ act: "release", on: [holder.owner] }, confirmation))?.whole) holder.released = true;
		render();
	}
	return h(
		"li",
		{ key: holder.owner },
		h("div", null, `${name} held ${pluralize(holder.messages, "message")} when this row was opened`, h("p", null, holder.owner)),
		holder.released
			? "released"
			: holder.outcomes.length > 0 && button("Release", release, { "aria-label": `Release ${holder.owner}` }),
	);
}
