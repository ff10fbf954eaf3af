/* The message search view. */

import { h } from "./elements.js";
import { emptyState, messageRows, splitView } from "./lists.js";
import { messageView } from "./message.js";
import { hashFor, page } from "./state.js";
import { STATES, pluralize } from "./words.js";

const searchHelp = () =>
	"Enter the full id. For In Doubt messages and dead letters, you can also enter part of the id" +
	(page.now.bodies ? ", a word of the body or a field: customer=17." : " or a property: customer=17.");

const OWNER_CAVEATS = { other: "another service", unknown: "service unknown" };
const caveat = (message) => OWNER_CAVEATS[message.attribution?.owner] ?? (!message.exact && "partial match");

export function findView() {
	const { path, list } = page;
	if (!path[1]) return emptyState("find", "Trace a message", searchHelp());
	if (list?.items?.length === 0) return emptyState("find", `No record of “${path[1]}”`, [searchHelp(), ...list.gaps].join(" "));
	const isOnlyAnswer = list?.total === 1 && list.items[0].exact;
	return splitView(
		[
			h("div", { class: "head" }, h("h1", null, list?.total ? pluralize(list.total, "message") : "Messages")),
			list?.items && !list.items[0].exact && h("p", { key: "inexact", class: "none next" }, `No message of this service was found under the id “${path[1]}”.`),
			messageRows(
				(message) => hashFor("find", path[1], message.key),
				(message) => [STATES[message.state][1] + (message.trigger && ` in ${message.trigger}`), caveat(message), message.hint].filter(Boolean).join(", "),
			),
			...(list?.gaps ?? []).filter((gap) => !page.message?.gaps?.includes(gap)).map((gap) => h("p", { class: "none next" }, gap)),
		],
		messageView(isOnlyAnswer ? hashFor("find") : hashFor("find", path[1])),
		path[2] || isOnlyAnswer,
	);
}
