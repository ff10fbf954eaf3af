/* The outbox view. It groups the messages that the broker refused by their sender and destination, and lists those that
   still wait to be sent. */

import { h, wrappable } from "./elements.js";
import { groupsView } from "./groups.js";
import { emptyState, errorState, loadingState, messageRow, refreshButton } from "./lists.js";
import { hashFor, page } from "./state.js";
import { elapsed, number } from "./words.js";

export function outboxView() {
	const { reasons, path } = page;
	if (reasons?.error) return errorState(reasons.error);
	if (!reasons?.items) return loadingState();
	if (!reasons.items.length && !reasons.waiting.length && !path[2])
		return emptyState("good", "No refused messages", "Outbox messages that wait, or that the broker refuses, are listed here.", refreshButton());
	const title = reasons.items.length ? "Refused messages" : "No refused messages";
	return groupsView(title, "refused", describe, undefined, [relayErrors(), reasons.waiting.map(waitingSection)]);
}

/** Return why the workers' relays cannot send, in the words of the first view. */
const relayErrors = () =>
	page.now.problems
		.filter(({ key }) => key.startsWith("health:relay:"))
		.map(({ key, title, text }) => h("p", { key, class: "none next" }, wrappable(`${title}. ${text}`)));

/** Return the first waiting messages of one outbox queue. They cannot be selected, because a relay may be sending them. */
function waitingSection({ trigger, total, items }) {
	const [{ key, destination }] = items;
	const row = (message) =>
		messageRow(message, hashFor("outbox", "waiting", message.key), message.hint, false, undefined, false, page.message?.key === message.key);
	return h(
		"section",
		{ key, "aria-label": `Waiting for ${destination}` },
		h("h2", { class: "next" }, wrappable(`${number(total)} waiting for ${destination}, from ${trigger || "application code"}`)),
		h("ul", { class: "rows" }, items.map(row)),
		total > items.length && h("p", { class: "none next" }, `And ${number(total - items.length)} more.`),
	);
}

function describe(group) {
	const source = group.trigger || "application code";
	return {
		heading: group.destination,
		source,
		facts: `from ${source}.${group.first ? ` The first was stored ${elapsed(group.first)} ago.` : ""}`,
		all: { on: group.keys.filter((key) => !page.handled.has(key)) },
	};
}
