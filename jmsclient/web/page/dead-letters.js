/* The dead letter view. It groups messages by reason, so that a whole group shares one traceback and one retry button. */

import { button } from "./elements.js";
import { groupsView } from "./groups.js";
import { emptyState, errorState, loadingState, refreshButton } from "./lists.js";
import { load, performAction } from "./server.js";
import { page } from "./state.js";
import { elapsed } from "./words.js";

export function deadLettersView() {
	const { reasons, path } = page;
	if (reasons?.error)
		return errorState(reasons.error, reasons.status === 501 ? button("Load dead letters", loadByReceiving) : undefined);
	if (!reasons?.items || (!reasons.complete && !reasons.items.length)) return loadingState();
	if (!reasons.items.length && !path[2])
		return emptyState("good", "No dead letters", "The error destinations are empty.", refreshButton());
	return groupsView("Dead letters", "dead_letter", describe);
}

/** Load dead letters from a broker that cannot browse. This receives and requeues them, so it counts as an action. */
async function loadByReceiving() {
	if (!(await performAction({ act: "look", on: ["Dead letters"] }))?.whole || !page.reasons) return;
	page.reasons = { requestKey: page.reasons.requestKey, items: [], complete: false };
	load();
}

function describe(group) {
	const from = group.destination && `, from ${group.destination}`;
	const when = group.first ? ` The first failed ${elapsed(group.first)} ago, the last ${elapsed(group.last)} ago.` : "";
	return {
		heading: group.error,
		source: group.trigger || group.destination,
		facts: `on ${group.queue}${from}.${when}`,
		all: { reason: group.reason, until: group.last },
	};
}
