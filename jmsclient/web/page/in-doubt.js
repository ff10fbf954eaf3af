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
	if (list?.items?.length === 0 && !list.followers && !list.decided && !page.path[1])
		return emptyState("good", "No In Doubt messages", "There is nothing to decide.", refreshButton());
	const keys = [...page.selected];
	const name = pluralize(keys.length, "message");
	const selection = () => selectionOf(list, keys);
	return splitView(
		[
			listHeader("In Doubt", selectAllButton(list)),
			messageRows(hrefOf, subtitleOf, true),
			list?.decided && decidedSection(list),
			list?.followers && followersSection(list),
			selectionBar(
				list?.items?.some((message) => message.outgoing) && button("Send again", () => decide.send(selection(), name)),
				button("Mark as done", () => decide.duplicate(selection(), name)),
				button("Run again", () => decide.new(selection(), name)),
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

/** Return the keys with the `seen` values of their rows. A message without a row must still be as the list's keys had it. */
function selectionOf(list, keys) {
	const seen = new Map([...(list.seenOfAll ?? seenByKey(list)), ...list.items.map((row) => [row.key, row.seen])]);
	return { on: keys, seen: keys.map((key) => seen.get(key)) };
}
const seenByKey = ({ keys, seen }) => keys.map((key, index) => [key, seen[index]]);

/** Return the first of the decided messages that no worker has taken yet. Each decision can be changed on its message's page. */
function decidedSection({ decided: { items, more } }) {
	const subtitle = (message) => `In ${message.trigger}. Decided by ${message.decided_by}.`;
	const row = (message) => messageRow(message, hrefOf(message), subtitle(message), false, undefined, false, page.message?.key === message.key);
	return h(
		"section",
		{ key: "decided", "aria-label": "Decided" },
		h("h2", { class: "next" }, `${more ? "Over " : ""}${number(items.length)} decided, waiting for a worker`),
		h("ul", { class: "rows" }, items.map(row)),
	);
}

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

/** A long list comes with only its first keys. Request the others, but none that was parked after the list was shown. */
async function selectAll(list) {
	const all = list.keys.length < list.total ? await get("in-doubt", { keys: "all", until: list.at }) : list;
	if (page.list?.at !== list.at) return;
	page.list.seenOfAll = [...seenByKey(all), ...seenByKey(list)];
	for (const key of all.keys) if (!page.handled.has(key)) page.selected.add(key);
	render();
}
