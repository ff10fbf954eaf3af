/* The outbox view. It groups the messages that the broker refused by their sender and destination. */

import { groupsView } from "./groups.js";
import { emptyState, errorState, loadingState, refreshButton } from "./lists.js";
import { page } from "./state.js";
import { elapsed } from "./words.js";

export function outboxView() {
	const { reasons, path } = page;
	if (reasons?.error) return errorState(reasons.error);
	if (!reasons?.items) return loadingState();
	if (!reasons.items.length && !path[2])
		return emptyState("good", "No refused messages", "Outbox messages that the broker refuses are listed here.", refreshButton());
	return groupsView("Refused messages", "refused", describe);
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
