/* The message search view. */

import { h } from "./elements.js";
import { emptyState, messageRows, splitView } from "./lists.js";
import { messageView } from "./message.js";
import { hashFor, page } from "./state.js";
import { STATES, pluralize } from "./words.js";

const SEARCH_HELP =
	"Enter the full id. For In Doubt messages and dead letters, you can also enter part of the id, a word of the body or a field: customer=17.";

export function findView() {
	const { path, list } = page;
	if (!path[1]) return emptyState("find", "Trace a message", SEARCH_HELP);
	if (list?.items?.length === 0) return emptyState("find", `No record of “${path[1]}”`, [SEARCH_HELP, ...list.gaps].join(" "));
	return splitView(
		[
			h("div", { class: "head" }, h("h1", null, list?.total ? pluralize(list.total, "message") : "Messages")),
			messageRows(
				(message) => hashFor("find", path[1], message.key),
				(message) => [STATES[message.state][1], message.attribution?.owner === "other" && "another service", message.hint].filter(Boolean).join(", "),
			),
			...(list?.gaps ?? []).filter((gap) => !page.message?.gaps?.includes(gap)).map((gap) => h("p", { class: "none next" }, gap)),
		],
		messageView(list?.total === 1 ? hashFor("find") : hashFor("find", path[1])),
		path[2] || list?.total === 1,
	);
}
