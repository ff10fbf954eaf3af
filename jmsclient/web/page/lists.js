/* Components for message lists and the details pane. A list is reloaded only at the user's request. */

import { button, h, icon, memoize, withVisibleSpaces } from "./elements.js";
import { loadMore, newMessageCount, openReason, refresh } from "./server.js";
import { page, render } from "./state.js";
import { dateTime, number } from "./words.js";

/** Return the rows of `page.list`. `hrefOf` returns a message's link, and `subtitleOf` the second line of its row. */
export function messageRows(hrefOf, subtitleOf, selectable) {
	const { list } = page;
	if (!list || list.pending) return loadingState();
	if (list.error) return errorState(list.error);
	const rows = list.items.map((message) => {
		const rowState = [page.handled.get(message.key), page.selected.has(message.key), page.message?.key === message.key];
		return memoize(message, rowState, () => messageRow(message, hrefOf(message), subtitleOf(message), selectable, ...rowState));
	});
	const remaining = page.handled.has(openReason()?.reason) ? 0 : list.total - list.items.length;
	const total = (list.exact === false ? "about " : "") + number(list.total);
	return [
		h("ul", { class: "rows" }, rows),
		remaining > 0 && h("p", { class: "next" }, button(`Show ${Math.min(100, remaining)} more of ${total}`, loadMore)),
	];
}

export function messageRow(message, href, subtitle, selectable, outcome, checked, open) {
	const box = {
		type: "checkbox",
		checked,
		disabled: Boolean(outcome),
		"aria-label": `Select ${message.id}${message.trigger && ` in ${message.trigger}`}`,
		onchange: () => toggleSelection(message.key),
	};
	return h(
		"li",
		{ key: message.key, class: outcome && "gone" },
		selectable && h("label", { class: "pick" }, h("input", box)),
		h(
			"a",
			{ href, "data-row": message.key, "aria-current": open && "true" },
			h("span", { class: "id" }, withVisibleSpaces(message.id)),
			h("span", { class: "since" }, outcome ?? (message.since ? dateTime(message.since) : "")),
			h("small", null, subtitle),
		),
	);
}

function toggleSelection(key) {
	page.selected.has(key) ? page.selected.delete(key) : page.selected.add(key);
	render();
}
export const loadingState = () => h("p", { class: "none wait" }, "Loading…");
export const errorState = (text, next = button("Try again", refresh, { "data-control": "refresh" })) =>
	h("div", { class: "failed" }, icon("wrong"), h("p", null, text), next);
export const emptyState = (shape, title, text, next) =>
	h("div", { class: "nothing" }, icon(shape), h("h1", null, title), h("p", null, text), next);
export const selectionBar = (...buttons) =>
	page.selected.size > 0 &&
	h(
		"div",
		{ key: "bar", class: "bar", role: "group", "aria-label": "Selection" },
		h("span", null, `${number(page.selected.size)} selected`),
		buttons,
		button("Clear", () => (page.selected.clear(), render()), { class: "plain" }),
	);

/** Return the refresh button, which shows the number of new messages. Rows are not added automatically, so they never shift. */
export function refreshButton() {
	const newCount = newMessageCount();
	return button(newCount > 0 ? `${number(newCount)} new, show` : "Refresh", refresh, {
		class: newCount > 0 ? "" : "plain",
		"data-control": "refresh",
	});
}
export const listHeader = (title, ...buttons) => h("div", { class: "head" }, h("h1", null, title), buttons, refreshButton());
export const splitView = (left, right, showDetails) =>
	h(
		"div",
		{ class: `split${showDetails ? " deep" : ""}` },
		h("section", { class: "left", "aria-label": "List" }, left),
		h("section", { class: "right", "aria-label": "Details" }, right),
	);
