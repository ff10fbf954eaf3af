/* The dead letter view. It groups messages by reason, so that a whole group shares one traceback and one retry button. */

import { button, h } from "./elements.js";
import { emptyState, errorState, listHeader, loadingState, messageRows, refreshButton, splitView } from "./lists.js";
import { messageView } from "./message.js";
import { load, openReason, performAction } from "./server.js";
import { hashFor, page } from "./state.js";
import { elapsed, number, pluralize } from "./words.js";

export function deadLettersView() {
	const { reasons, path } = page;
	if (reasons?.error)
		return errorState(reasons.error, reasons.status === 501 ? button("Load dead letters", loadByReceiving) : undefined);
	if (!reasons?.items || (!reasons.complete && !reasons.items.length)) return loadingState();
	if (!reasons.items.length && !path[2])
		return emptyState("good", "No dead letters", "The error destinations are empty.", refreshButton("dead_letter"));
	const open = openReason();
	return splitView(
		[
			listHeader("Dead letters", "dead_letter"),
			h(
				"ul",
				{ class: "rows" },
				reasons.items.map((group) => reasonRow(group, group === open)),
			),
			(!reasons.complete || reasons.more) &&
				h(
					"p",
					{ class: "none next" },
					reasons.complete ? "The list is truncated." : `Still loading: ${number(reasons.read)} so far.`,
				),
		],
		path[2] ? messageView(hashFor("dead-letters", path[1])) : open && groupDetails(open),
		path[2] || (path[1] && open),
	);
}

/** Load dead letters from a broker that cannot browse. This receives and requeues them, so it counts as an action. */
async function loadByReceiving() {
	if (!(await performAction({ act: "look", on: ["Dead letters"] }))?.whole || !page.reasons) return;
	page.reasons = { requestKey: page.reasons.requestKey, items: [], complete: false };
	load();
}

const reasonRow = (group, open) =>
	h(
		"li",
		{ key: group.reason, class: page.handled.has(group.reason) && "gone" },
		h(
			"a",
			{ href: hashFor("dead-letters", group.reason), "data-row": group.reason, "aria-current": open && "true" },
			h("span", { class: "what" }, group.error),
			h("span", { class: "count" }, page.handled.get(group.reason) ?? number(group.count)),
			h("small", null, [group.trigger || group.destination, group.text].filter(Boolean).join(": ")),
		),
	);

function groupDetails(group) {
	const from = group.destination && `, from ${group.destination}`;
	const when = group.first ? ` The first failed ${elapsed(group.first)} ago, the last ${elapsed(group.last)} ago.` : "";
	return h(
		"article",
		{ key: group.reason },
		h("a", { class: "back", href: hashFor("dead-letters") }, "All reasons"),
		h("h1", null, group.error),
		h("p", { class: "lead" }, group.text),
		h("p", { class: "facts" }, `${pluralize(group.count, "message")} on ${group.queue}${from}.${when}`),
		groupActions(group),
		group.traceback && [h("h2", null, "Traceback"), h("pre", { tabindex: 0 }, group.traceback)],
		h("h2", null, "Messages"),
		messageRows(
			(message) => hashFor("dead-letters", group.reason, message.key),
			(message) => message.hint,
			true,
		),
	);
}

/** Return the Retry and Drop buttons. They apply to the selection, or else to the group's messages that have failed so far. */
function groupActions(group) {
	const keys = [...page.selected];
	const remaining = group.count - (page.list?.items ?? []).filter((message) => page.handled.has(message.key)).length;
	const selection = keys.length ? { on: keys } : { reason: group.reason, until: group.last };
	const name = keys.length ? pluralize(keys.length, "selected message") : `all ${number(remaining || group.count)}`;
	const disabled = !keys.length && (!page.reasons.complete || !remaining || page.handled.has(group.reason));
	const actionButton = (verb, text, kind) =>
		button(
			`${verb} ${name}`,
			() => performAction({ act: verb.toLowerCase(), ...selection }, { title: `${verb} ${name}?`, yes: verb, text }),
			{
				class: kind,
				disabled,
			},
		);
	return h(
		"div",
		{ class: "choice" },
		actionButton("Retry", "The messages are requeued and processed again. Any that fail return here.", "first"),
		actionButton("Drop", "The messages are deleted permanently."),
	);
}
