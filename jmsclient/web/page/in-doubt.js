/* The In Doubt view, in which an operator decides whether parked messages were processed. */

import { showStatus } from "./dialogs.js";
import { button, h } from "./elements.js";
import { emptyState, listHeader, messageRow, messageRows, refreshButton, selectionBar, splitView } from "./lists.js";
import { decide, messageView } from "./message.js";
import { get } from "./session.js";
import { hashFor, page, render } from "./state.js";
import { nextText, number, pluralize } from "./words.js";

const MAX_SELECTED = 5000; // the most keys that the server lists

export function inDoubtView() {
	const { list } = page;
	if (list?.items?.length === 0 && !list.followers && !page.path[1])
		return emptyState("good", "No In Doubt messages", "There is nothing to decide.", refreshButton());
	const keys = [...page.selected];
	const name = pluralize(keys.length, "message");
	return splitView(
		[
			listHeader("In Doubt", selectAllButton(list)),
			messageRows(hrefOf, subtitleOf, true),
			list?.followers && followersSection(list),
			selectionBar(
				list?.items?.some((message) => message.outgoing) && button("Send again", () => decide.send(keys, name)),
				button("Mark as done", () => decide.duplicate(keys, name)),
				button("Run again", () => decide.new(keys, name)),
			),
		],
		messageView(hashFor("in-doubt")),
		page.path[1],
	);
}

const hrefOf = (message) => hashFor("in-doubt", message.key);
const sentences = (...parts) => parts.filter(Boolean).join(" ");
const subtitleOf = (message) => [
	h("span", null, sentences(`In ${message.trigger}.`, message.text)),
	h("span", null, sentences(nextText(message), message.lookup_answer && `Its lookup ${message.lookup_answer}.`)),
	h("span", { class: "brief" }, message.hint),
];

/** Return the first of the messages that wait behind another one. They cannot be selected, because they need no decision. */
function followersSection({ followers: { total, items }, gaps }) {
	const row = (message) => messageRow(message, hrefOf(message), subtitleOf(message), false, undefined, false, page.message?.key === message.key);
	return h(
		"section",
		{ key: "followers", "aria-label": "Waiting in line" },
		gaps.map((gap) => h("p", { class: "none next" }, gap)),
		h("h2", { class: "next" }, `${number(total)} waiting in line`),
		h("ul", { class: "rows" }, items.map(row)),
		total > items.length && h("p", { class: "none next" }, `And ${number(total - items.length)} more. They run by themselves, in order.`),
	);
}

/** Return the button that selects the undecided messages of the list, including those on pages that are not loaded. */
function selectAllButton(list) {
	const keys = (list?.keys ?? []).filter((key) => !page.handled.has(key));
	const count = keys.length + Math.max(0, Math.min(list?.total, MAX_SELECTED) - list?.keys?.length);
	const label = `Select ${list?.total > MAX_SELECTED ? "the first" : "all"} ${number(count)}`;
	return count > 1 && button(label, () => selectAll(list).catch((error) => showStatus(error.message, true)), { class: "plain" });
}

/** A long list comes with only its first keys. Request the others, but no more than the list had when it was shown. */
async function selectAll(list) {
	const { keys } = list.keys.length < list.total ? await get("in-doubt", { keys: "all" }) : list;
	if (page.path[0] !== "in-doubt") return;
	const gone = keys === list.keys ? 0 : list.keys.filter((key) => page.handled.has(key)).length;
	for (const key of keys.slice(0, list.total - gone)) if (!page.handled.has(key)) page.selected.add(key);
	render();
}
