/* The outbox view. It groups the messages that the broker refused by their sender and destination, and lists those that
   are held behind them or still wait to be sent. */

import { h, wrappable } from "./elements.js";
import { groupsView } from "./groups.js";
import { countUnchanged, emptyState, errorState, loadingState, refreshButton, rowList } from "./lists.js";
import { currentGroup } from "./live.js";
import { hashFor, page } from "./state.js";
import { elapsed, number, pluralize } from "./words.js";

export function outboxView() {
	const { reasons, path } = page;
	if (reasons?.error) return errorState(reasons.error);
	if (!reasons?.items) return loadingState();
	if (!reasons.items.length && !reasons.waiting.length && !reasons.held.length && !path[2])
		return emptyState("good", "No refused messages", "Outbox messages that wait, or that the broker refuses, are listed here.", refreshButton());
	const title = reasons.items.length ? "Refused messages" : "No refused messages";
	const sections = ["held", "waiting"].map((kind) => reasons[kind].map((section) => unsentSection(kind, section)));
	return groupsView(title, "refused", describe, undefined, [sections, relayErrors()]);
}

/** Return why the workers' relays cannot send, in the words of the first view. */
const relayErrors = () =>
	page.now.problems
		.filter(({ key }) => key.startsWith("health:relay:"))
		.map(({ key, title, text }) => h("p", { key, class: "none next" }, wrappable(`${title}. ${text}`)));

/** Return the first messages of one outbox queue that are "waiting" or "held". They cannot be selected, because a relay sends them. */
function unsentSection(kind, { queue, trigger, total: listedTotal, items }) {
	const [{ key, destination }] = items;
	const total = page.live ? (page.live.queues[queue]?.[kind] ?? 0) : listedTotal;
	const more = total - countUnchanged(items);
	const [label, words] = kind === "held" ? ["Held", "held behind refused messages"] : ["Waiting", "waiting"];
	return h(
		"section",
		{ key, "aria-label": `${label} for ${destination}` },
		h("h2", { class: "next" }, wrappable(`${number(total)} ${words} for ${destination}, from ${trigger || "application code"}`)),
		rowList(items, (message) => hashFor("outbox", "waiting", message.key), (message) => message.hint),
		h("p", { class: "none next lines one" }, more > 0 && `And ${number(more)} more.`),
	);
}

function describe(group) {
	const { keys, held } = currentGroup(group);
	const source = group.trigger || "application code";
	const age = group.first ? ` The first was stored ${elapsed(group.first)} ago.` : "";
	return {
		heading: group.destination,
		source,
		facts: `from ${source}.${age}${group.held || held ? ` ${pluralize(held, "more is", "more are")} held behind them.` : ""}`,
		all: { on: keys },
	};
}
