/* The In Doubt view, in which an operator decides whether parked messages were processed. */

import { button } from "./elements.js";
import { emptyState, listHeader, messageRows, refreshButton, selectionBar, splitView } from "./lists.js";
import { decide, messageView } from "./message.js";
import { hashFor, page } from "./state.js";
import { pluralize } from "./words.js";

export function inDoubtView() {
	const { list } = page;
	if (list?.items?.length === 0 && !page.path[1])
		return emptyState("good", "No In Doubt messages", "There is nothing to decide.", refreshButton("in_doubt"));
	const keys = [...page.selected];
	const name = pluralize(keys.length, "message");
	return splitView(
		[
			listHeader("In Doubt", "in_doubt"),
			messageRows(
				(message) => hashFor("in-doubt", message.key),
				(message) => message.hint || message.text,
				true,
			),
			selectionBar(
				list?.items?.some((message) => message.outgoing) && button("Send again", () => decide.send(keys, name)),
				button("Mark as done", () => decide.duplicate(keys, name)),
				button("Run again", () => decide.new(keys, name)),
			),
		],
		messageView(hashFor("in-doubt")),
		page.path[1],
	);
}
