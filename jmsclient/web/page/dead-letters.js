/* The dead letter view. It groups messages by reason, so that a whole group shares one traceback and one retry button. */

import { button, h } from "./elements.js";
import { groupsView } from "./groups.js";
import { emptyState, errorState, loadingState, refreshButton } from "./lists.js";
import { load, performAction } from "./server.js";
import { page, render } from "./state.js";
import { elapsed, otherServiceWarning } from "./words.js";

let ownerQuery = "";

export function deadLettersView() {
	const { reasons, path } = page;
	if (reasons?.error)
		return errorState(reasons.error, reasons.status === 501 ? button("Load dead letters", loadByReceiving) : undefined);
	if (!reasons?.items || (!reasons.complete && !reasons.items.length)) return loadingState();
	if (!reasons.items.length && !reasons.more && !path[2])
		return emptyState("good", "No dead letters", "The error destinations are empty.", refreshButton());
	return groupsView("Dead letters", "dead_letter", describe, ownerFilter(reasons.items));
}

const ownerOf = ({ service, subscription }) =>
	[service && `service ${service}`, subscription && `subscription ${subscription}`].filter(Boolean).join(", ");

/** Return a filter by service and subscription. It has no control if all groups have the same. */
function ownerFilter(groups) {
	const label = "Filter by service or subscription";
	const oninput = (event) => ((ownerQuery = event.target.value), render());
	const input = h("input", { type: "search", placeholder: label, "aria-label": label, value: ownerQuery, oninput });
	return {
		control: (ownerQuery || new Set(groups.map(ownerOf)).size > 1) && h("div", { key: "filter", class: "filter" }, input),
		matches: (group) => [group.service, group.subscription].some((name) => name.toLowerCase().includes(ownerQuery.toLowerCase())),
	};
}

/** Load dead letters from a broker that cannot browse. This receives and requeues them, so it counts as an action. */
async function loadByReceiving() {
	if (!(await performAction({ act: "look", on: ["Dead letters"] }))?.whole || !page.reasons) return;
	page.reasons = { requestKey: page.reasons.requestKey, items: [], complete: false };
	load();
}

function describe(group) {
	const from = group.destination && `, from ${group.destination}`;
	const owner = ownerOf(group) && `, for ${ownerOf(group)}`;
	const when = group.first ? ` The first failed ${elapsed(group.first)} ago, the last ${elapsed(group.last)} ago.` : "";
	const doubt = group.owner === "unknown" ? " It is unknown which service they belong to." : "";
	return {
		heading: group.error,
		warning: otherServiceWarning(group),
		explanation: group.explanation,
		source: [group.trigger || group.destination, ownerOf(group)].filter(Boolean).join(", "),
		facts: `on ${group.queue}${from}${owner}.${when}${doubt}${group.foreign ? " Only that service can retry or drop them." : ""}`,
		all: !group.foreign && { reason: group.reason, until: group.last },
	};
}
