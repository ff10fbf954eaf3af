/* The In Doubt view, in which an operator decides whether parked messages were processed. */

import { showStatus } from "./dialogs.js";
import { button, h } from "./elements.js";
import { countUnchanged, emptyState, listHeader, messageRows, refreshButton, rowList, selectionBar, splitView } from "./lists.js";
import { currentRow } from "./live.js";
import { decide, messageView } from "./message.js";
import { get } from "./session.js";
import { hashFor, page, render } from "./state.js";
import { STATES, followersText, nextText, number, pluralize } from "./words.js";

const MAX_SELECTED = 5000; // the most keys that the server lists
const PARKED_STATES = ["in_doubt", "decided", "behind"];

export function inDoubtView() {
	const { list } = page;
	if (list?.items?.length === 0 && !list.followers && !list.decided && !page.path[1])
		return emptyState("good", "No In Doubt messages", "There is nothing to decide.", refreshButton());
	const keys = [...page.selected.keys()];
	const name = pluralize(keys.length, "message");
	const selection = () => ({ on: keys, seen: [...page.selected.values()] });
	return splitView(
		[
			listHeader("In Doubt", selectAllButton(list)),
			messageRows(hrefOf, subtitleOf, true, page.live?.unlisted),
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

/** Return the lines below an id. Their number is fixed, so that a change of the state moves no other row. */
const subtitleOf = (message) => [
	h("span", { class: "lines three" }, sentences(stateText(message), `In ${message.trigger}.`, causeText(message))),
	h("span", { class: "brief" }, message.hint),
];
const shortSubtitleOf = (message) => h("span", { class: "lines two" }, sentences(stateText(message), `In ${message.trigger}.`));
/** Say why a message is parked. A row outlasts that, and must then no longer say it. */
const causeText = (message) => PARKED_STATES.includes(message.state) && sentences(message.text, lookupText(message));
const lookupText = (message) => message.lookup_answer && `Its lookup ${message.lookup_answer}.`;

function stateText(message) {
	const { state, decided_by: by } = message;
	if (state === "in_doubt" && page.handled.has(message.key)) return "Decided."; // the next poll has the details
	if (state === "decided" && !message.waits_for) return sentences(`Decided by ${by}.`, nextText(message), followersText(message));
	return message.waits_for ? sentences(nextText(message), followersText(message)) : `${STATES[state][1]}.`;
}

/** Return the first of the decided messages that no worker has taken yet. Each decision can be changed on its message's page. */
const decidedSection = ({ decided: { items, more } }) =>
	h(
		"section",
		{ key: "decided", "aria-label": "Decided" },
		h("h2", { class: "next" }, `${more ? "At least " : ""}${number(countUnchanged(items))} decided, waiting for a worker`),
		rowList(items, hrefOf, shortSubtitleOf),
	);

/** Return the first of the messages that wait behind another one. They cannot be selected, because they need no decision. */
function followersSection({ followers: { total: listedTotal, items }, gaps, items: heads }) {
	const total = page.live?.followers ?? listedTotal;
	const more = total - countUnchanged(items);
	const lines = heads.map(currentRow).filter((head) => head.followers > 0);
	const line = ({ key, id, followers }) =>
		h("p", { key, class: "none" }, `${pluralize(followers, "waits", "wait")} behind `, h("a", { href: hrefOf({ key }) }, id), ".");
	return h(
		"section",
		{ key: "followers", "aria-label": "Waiting in line" },
		gaps.map((gap) => h("p", { class: "none next" }, gap)),
		h("h2", { class: "next" }, `${number(total)} waiting in line`),
		rowList(items, hrefOf, shortSubtitleOf),
		more > 0 && [h("p", { class: "none next" }, `And ${number(more)} more. They run by themselves, in order.`), lines.map(line)],
	);
}

const isUndecided = (key) => !page.handled.has(key) && (page.live?.rows[key]?.state ?? "in_doubt") === "in_doubt";

/** Return the button that selects the undecided messages of the list, including those on pages that are not loaded. */
function selectAllButton(list) {
	if (!list?.keys) return null;
	const loaded = new Set(list.items.map((row) => row.key));
	const keys = list.keys.filter(isUndecided);
	const unloaded = keys.filter((key) => !loaded.has(key)).length;
	const beyondKeys = Math.max(0, Math.min(list.total, MAX_SELECTED) - Math.max(list.keys.length, list.items.length));
	const loadedCount = list.items.filter((row) => currentRow(row).state === "in_doubt" && isUndecided(row.key)).length;
	const count = loadedCount + Math.min(unloaded + beyondKeys, page.live?.unlisted ?? Infinity);
	const label = `Select ${list.total > MAX_SELECTED ? "the first" : "all"} ${number(count)}`;
	return count > 1 && button(label, () => selectAll(list).catch((error) => showStatus(error.message, true)), { class: "plain" });
}

/** A long list comes with only its first rows. Request the others' keys, but none that was parked after the list was shown. */
async function selectAll(list) {
	const unloaded = list.items.length < list.total ? await get("in-doubt", { keys: "all", until: list.at }) : { keys: [] };
	if (page.list?.at !== list.at) return;
	const listed = new Map(list.keys.map((key, index) => [key, list.seen[index]]));
	unloaded.keys.forEach((key, index) => isUndecided(key) && page.selected.set(key, listed.get(key) ?? unloaded.seen[index]));
	for (const { key, seen, state } of list.items.map(currentRow)) if (state === "in_doubt" && isUndecided(key)) page.selected.set(key, seen);
	render();
}
