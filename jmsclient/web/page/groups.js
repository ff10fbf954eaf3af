/* Components for the views that group stuck messages, so that a whole group shares one explanation and one set of buttons. */

import { h, icon, wrappable } from "./elements.js";
import { listHeader, messageRows, splitView } from "./lists.js";
import { messageView } from "./message.js";
import { repairButtons } from "./repairs.js";
import { chosenText, load, openReason, orderedGroups, textKey } from "./server.js";
import { hashFor, page } from "./state.js";
import { number, pluralize } from "./words.js";

/**
 * Return the groups of `page.reasons` beside the open group or message. `describe` returns a group's texts and its selection.
 * `filter.control` is shown above the groups that `filter.matches`. The groups of other services follow in a list of their own,
 * and `footer` comes last.
 */
export function groupsView(title, state, describe, filter = { matches: () => true }, footer = null) {
	const { reasons, path } = page;
	const open = [openReason()].find((group) => group && filter.matches(group));
	const truncation = ["The list is incomplete.", ...(reasons.gaps ?? [])].join(" ");
	const note = reasons.complete ? reasons.more && truncation : `Still loading: ${number(reasons.read)} so far.`;
	const own = orderedGroups().filter((group) => group.owner !== "other");
	const others = orderedGroups().filter((group) => group.owner === "other");
	const rows = (key, groups) =>
		h(
			"ul",
			{ key, class: `rows ${key}` },
			groups.filter(filter.matches).map((group) => groupRow(group, describe(group), group === open)),
		);
	const warning = open && describe(open).warning;
	const othersCount = others.reduce((sum, group) => sum + remaining(group), 0);
	const noneText = reasons.complete && !reasons.gaps?.length ? "This service has none." : "None of this service was found so far.";
	return splitView(
		[
			listHeader(title),
			filter.control,
			others.length > 0 && !own.length && h("p", { key: "none", class: "none next" }, noneText),
			!orderedGroups().some(filter.matches) && filter.control && h("p", { key: "unmatched", class: "none next" }, "No group matches the filter."),
			rows("own", own),
			others.some(filter.matches) && [
				h("h2", { key: "apart", class: "apart" }, "Other services", h("span", null, number(othersCount))),
				rows("others", others),
			],
			note && h("p", { class: "none next" }, note),
			footer,
		],
		[
			warning && h("p", { key: "warning", class: "state look" }, icon("look"), warning),
			path[2] ? messageView(hashFor(path[0], path[1])) : open && groupDetails(open, describe(open), state),
		],
		path[2] || (path[1] && open),
	);
}

/** Return the number of a group's messages that have not been retried or dropped from this page. */
const remaining = (group) => (page.handled.has(group.reason) ? 0 : group.count - (page.removed.get(group.reason) ?? 0));

const groupRow = (group, { heading, source }, open) =>
	h(
		"li",
		{ key: group.reason, class: page.handled.has(group.reason) && "gone" },
		h(
			"a",
			{ href: hashFor(page.path[0], group.reason), "data-row": group.reason, "aria-current": open && "true" },
			h("span", { class: "what" }, wrappable(heading)),
			h("span", { class: "count" }, page.handled.get(group.reason) ?? number(remaining(group))),
			hasTypicalText(group) && group.text && h("small", { class: "brief" }, group.text),
			source && h("small", null, source),
		),
	);

/** Return whether most of the group's messages have its `text`, so that the text can stand for the group. */
const hasTypicalText = (group) => group.text_count * 2 > group.count;

/** Describe a group whose listed messages were all acted on. Only a refresh shows whether some have failed again. */
const afterLastText = (group) =>
	page.retried.has(group.reason)
		? "The listed messages were retried or dropped. A retried one returns here if it fails again, so refresh the list."
		: "The listed messages were dropped, or already handled.";

function groupDetails(group, { heading, explanation, facts, all }, state) {
	const share = `${number(group.text_count)} of ${number(group.count)} have this text. The list shows the other texts.`;
	const ownText = (message) => (message.text !== group.text || !hasTypicalText(group)) && message.text;
	const count = remaining(group);
	return h(
		"article",
		{ key: group.reason },
		h("a", { class: "back", href: hashFor(page.path[0]) }, "All groups"),
		h("h1", null, wrappable(heading)),
		h("p", { class: "lead" }, hasTypicalText(group) ? wrappable(group.text) : "The texts differ. The list shows each."),
		explanation && h("p", { class: "facts" }, explanation),
		hasTypicalText(group) && group.text_count < group.count && h("p", { class: "facts" }, share),
		h("p", { class: "facts" }, count ? wrappable(`${pluralize(count, "message")} ${facts}`) : afterLastText(group)),
		group.texts?.length > 1 && textFilter(group),
		all && (chosenText() ? textActions(state, all, chosenText()) : groupActions(state, all, count)),
		group.traceback && [h("h2", null, "Traceback"), h("pre", { tabindex: 0 }, group.traceback)],
		h("h2", null, "Messages"),
		messageRows(
			(message) => hashFor(page.path[0], group.reason, message.key),
			(message) => [ownText(message), message.hint].filter(Boolean).join(" · "),
			true,
		),
	);
}

/** Return a control that limits the group's list and buttons to one of its most common error texts. */
function textFilter({ reason, texts }) {
	const onchange = ({ target }) => {
		page.errorText = target.selectedIndex ? { reason, text: texts[target.selectedIndex - 1][0] } : null;
		load();
	};
	const option = ([text, count]) => h("option", { selected: text === chosenText()?.text }, `${text || "(no text)"} (${number(count)})`);
	const control = h("select", { "aria-label": "Filter by error text", onchange }, h("option", null, "All texts"), texts.map(option));
	return h("div", { key: "texts", class: "filter" }, control);
}

function textActions(state, all, chosen) {
	const handled = page.list?.items?.filter((message) => page.handled.has(message.key)).length;
	const count = page.handled.has(textKey(chosen)) || !page.list?.items ? 0 : page.list.total - handled;
	return groupActions(state, { ...all, text: chosen.text }, count);
}

/** Return the buttons for the selected messages, or else for `all`, which selects the group's `count` listed messages. */
function groupActions(state, all, count) {
	const keys = [...page.selected];
	if (keys.length) return repairButtons(state, { on: keys }, pluralize(keys.length, "selected message"), { bulk: true });
	const name = count ? `all ${number(count)}` : "all";
	return repairButtons(state, all.reason ? { ...all, count } : all, name, { bulk: true, disabled: !page.reasons.complete || !count });
}
