/* The message search view. */

import { h } from "./elements.js";
import { emptyState, listHeader, messageRows, refreshButton, splitView } from "./lists.js";
import { messageView } from "./message.js";
import { hashFor, page } from "./state.js";
import { STATES, pluralize } from "./words.js";

const searchHelp = () =>
	"Enter the full id. For In Doubt messages and dead letters, you can also enter part of the id or of the error" +
	(page.now.bodies ? ", a word of the body or a field: customer=17." : ", or a property: customer=17.");

const OWNER_CAVEATS = { other: "another service", unknown: "service unknown" };
const caveat = (message) => OWNER_CAVEATS[message.attribution?.owner] ?? (!message.exact && "partial match");

/** Return the lines below an id. The first has the state, and is never longer than a line, so that a change moves no other row. */
function subtitleOf(message, listed) {
	const { state } = page.message?.key === message.key ? page.message : message;
	const place = STATES[state][1] + (message.trigger && ` in ${message.trigger}`);
	const error = !listed.exact && ["dead_letter", "refused"].includes(listed.state) && listed.text;
	return [h("span", { class: "brief" }, place), h("span", null, [caveat(message), message.hint].filter(Boolean).join(", ")), error && h("span", { class: "brief" }, error)];
}

export function findView() {
	const { path, list } = page;
	if (!path[1]) return emptyState("find", "Trace a message", searchHelp());
	if (list?.items?.length === 0) return emptyState("find", `No record of “${path[1]}”`, [searchHelp(), ...list.gaps].join(" "), refreshButton());
	const isOnlyAnswer = list?.total === 1 && list.items[0].exact;
	return splitView(
		[
			listHeader(list?.total ? pluralize(list.total, "message") : "Messages"),
			list?.items && !list.items[0].exact && h("p", { key: "inexact", class: "none next" }, `No message of this service was found under the id “${path[1]}”.`),
			messageRows(
				(message) => hashFor("find", path[1], message.key),
				subtitleOf,
			),
			...(list?.gaps ?? []).filter((gap) => !page.message?.gaps?.includes(gap)).map((gap) => h("p", { class: "none next" }, gap)),
		],
		messageView(isOnlyAnswer ? hashFor("find") : hashFor("find", path[1])),
		path[2] || isOnlyAnswer,
	);
}
