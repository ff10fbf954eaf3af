/* Components for message lists and the details pane. live.js keeps their rows current. */

import { button, h, icon, memoize, withVisibleSpaces } from "./elements.js";
import { currentRow, outcomeOf } from "./live.js";
import { loadMore, refresh } from "./server.js";
import { page, render } from "./state.js";
import { dateTime, isSuspended, number } from "./words.js";

/**
 * Return the rows of `page.list`. `hrefOf` returns a message's link, and `subtitleOf` the second line of its row.
 * `unlisted` is the most messages that the list can still have beyond its rows.
 */
export function messageRows(hrefOf, subtitleOf, selectable, unlisted = Infinity) {
	const { list } = page;
	if (!list || list.pending) return loadingState();
	if (list.error) return errorState(list.error);
	const more = Math.min(list.total - list.items.length, unlisted);
	const total = (list.exact === false ? "about " : "") + number(list.items.length + more);
	return [
		rowList(list.items, hrefOf, subtitleOf, selectable),
		more > 0 && h("p", { class: "next" }, button(`Show ${Math.min(100, more)} more of ${total}`, loadMore)),
	];
}

/** Return listed messages as they are now. `subtitleOf` also gets the listed row, and its height must not depend on the state. */
export function rowList(items, hrefOf, subtitleOf, selectable = false) {
	const rows = items.map((listed) => {
		const rowState = [outcomeOf(listed), page.selected.has(listed.key), page.message?.key === listed.key];
		const changes = [JSON.stringify(page.live?.rows[listed.key]), isSuspended(listed.trigger), rowState[2] && page.message.state];
		return memoize(listed, [...rowState, ...changes], () => {
			const message = currentRow(listed);
			return messageRow(message, hrefOf(message), subtitleOf(message, listed), selectable, ...rowState);
		});
	});
	return h("ul", { class: "rows" }, rows);
}

/** Return the number of listed rows that are still what their list says. */
export const countUnchanged = (items = []) => items.filter((row) => !outcomeOf(row) && currentRow(row).state === row.state).length;

function messageRow(message, href, subtitle, selectable, outcome, checked, open) {
	const box = {
		type: "checkbox",
		checked,
		disabled: Boolean(outcome),
		"aria-label": `Select ${message.id}${message.trigger && ` in ${message.trigger}`}`,
		onchange: () => toggleSelection(message),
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

function toggleSelection({ key, seen }) {
	page.selected.has(key) ? page.selected.delete(key) : page.selected.set(key, seen);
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
	const newCount = page.live?.added ?? 0;
	return button(newCount > 0 ? `${number(newCount)} new, show` : "Refresh", refresh, {
		class: newCount > 0 ? "refresh" : "refresh plain",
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
