/* The In Doubt view, in which an operator decides whether parked messages were processed. */

import { button } from "./elements.js";
import { emptyState, listHeader, messageRows, refreshButton, selectionBar, splitView } from "./lists.js";
import { decide, messageView } from "./message.js";
import { hashFor, page, render } from "./state.js";
import { number, pluralize } from "./words.js";

export function inDoubtView() {
	const { list } = page;
	if (list?.items?.length === 0 && !page.path[1])
		return emptyState("good", "No In Doubt messages", "There is nothing to decide.", refreshButton());
	const keys = [...page.selected];
	const name = pluralize(keys.length, "message");
	return splitView(
		[
			listHeader("In Doubt", selectAllButton(list)),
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

/** Return the button that selects the undecided messages of the list, including those on pages that are not loaded. */
function selectAllButton(list) {
	const keys = (list?.keys ?? []).filter((key) => !page.handled.has(key));
	const label = `Select ${list?.keys?.length < list?.total ? "the first" : "all"} ${number(keys.length)}`;
	return keys.length > 1 && button(label, () => (keys.forEach((key) => page.selected.add(key)), render()), { class: "plain" });
}
