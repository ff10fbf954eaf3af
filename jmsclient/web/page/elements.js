/* A small virtual DOM. Text is inserted only as text nodes and attributes, never as markup, so message content cannot inject
   HTML. `patch` changes only the elements that differ, which preserves the focus, the selection and the scroll position. */

const SVG = new Set(["svg", "path"]);
const PROPERTIES = new Set(["value", "checked", "disabled", "indeterminate"]);

/** Describe an element. A `key` attribute makes `patch` reuse the same DOM node when its siblings are added or removed. */
export const h = (tag, attrs, ...children) => ({
	tag,
	attrs: attrs ?? {},
	children: children.flat(9).filter((child) => child != null && child !== false && child !== ""),
});

const canReuse = (node, description) =>
	typeof description === "object"
		? node.localName === description.tag && node._description?.attrs.key === description.attrs.key
		: node.nodeType === 3;

function createNode(description) {
	if (typeof description !== "object") return document.createTextNode(description);
	const node = SVG.has(description.tag)
		? document.createElementNS("http://www.w3.org/2000/svg", description.tag)
		: document.createElement(description.tag);
	update(node, description);
	return node;
}

function update(node, description) {
	if (typeof description !== "object") {
		if (node.data !== String(description)) node.replaceWith(String(description));
		return;
	}
	if (node._description === description) return; // a memoized description, so the subtree is unchanged
	const before = node._description?.attrs ?? {};
	for (const name of new Set([...Object.keys(before), ...Object.keys(description.attrs)])) {
		const value = description.attrs[name];
		if (name === "key" || value === before[name]) continue;
		if (name.startsWith("on") || PROPERTIES.has(name)) node[name] = value ?? null;
		else if (value == null || value === false) node.removeAttribute(name);
		else node.setAttribute(name, value === true ? "" : value);
	}
	node._description = description;
	patch(node, description.children);
}

export function patch(parent, children) {
	const keyed = new Map();
	const wantedKeys = new Set(children.map((child) => child.attrs?.key));
	// Remove obsolete nodes first. Otherwise all later nodes would be moved, and lose the focus.
	for (const node of [...parent.childNodes]) {
		const key = node._description?.attrs.key;
		if (key !== undefined) wantedKeys.has(key) ? keyed.set(key, node) : node.remove();
	}
	let cursor = parent.firstChild;
	for (const child of children) {
		const key = child.attrs?.key;
		const node = key === undefined ? cursor : keyed.get(key);
		if (!node || !canReuse(node, child)) parent.insertBefore(createNode(child), cursor);
		else {
			if (node === cursor) cursor = cursor.nextSibling;
			else parent.insertBefore(node, cursor);
			update(node, child);
		}
	}
	while (cursor) {
		const next = cursor.nextSibling;
		cursor.remove();
		cursor = next;
	}
}

const cache = new WeakMap();
/** Return the cached result of `build` for `item` unless `dependencies` have changed. This keeps long lists cheap to render. */
export function memoize(item, dependencies, build) {
	const last = cache.get(item);
	if (
		last &&
		last.dependencies.length === dependencies.length &&
		last.dependencies.every((value, index) => value === dependencies[index])
	)
		return last.result;
	const result = build();
	cache.set(item, { dependencies, result });
	return result;
}

const SHAPES = {
	wrong: "M8 1.5 14.5 8 8 14.5 1.5 8zM8 5v3.5M8 10.6v.4", // a diamond
	look: "M8 2 14.5 13.5h-13zM8 6.5v3M8 11.4v.3", // a triangle
	good: "M14.5 8A6.5 6.5 0 1 1 8 1.5 6.5 6.5 0 0 1 14.5 8zM5.3 8.2l1.9 1.9 3.6-4", // a ticked circle
	now: "M1.5 8.5h3l2-5.5 3 10 2-4.500h3",
	"in-doubt": "M5.5 6a2.5 2.5 0 1 1 3.6 2.200c-.8.4-1.1.8-1.1 1.800M8 12.600v.2M14.5 8A6.5 6.5 0 1 1 8 1.5 6.5 6.5 0 0 1 14.5 8z",
	"dead-letters": "M1.5 3.500h13v9h-13zM1.5 4l6.5 5 6.5-5",
	outbox: "M1.5 9v4.500h13V9M8 10.500V2.500M5 5.500l3-3 3 3",
	find: "M11.5 7A4.5 4.5 0 1 1 7 2.5 4.5 4.5 0 0 1 11.5 7zM10.3 10.300l4 4",
};
export const icon = (name) =>
	h("svg", { class: `icon ${name}`, viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: SHAPES[name] }));

/** Let the long names in a text wrap after their separators, as in `PROD.PAYMENTS.` and `FAILED`, instead of within a word. */
export const wrappable = (text) =>
	text.split(/(\S{16,})/).map((part, index) => (index % 2 ? part.split(/(?<=[._/:,])(?=\p{L}|\d+\p{L})/u).map(withBreakBefore) : part));
const withBreakBefore = (part, index) => [index > 0 && h("wbr"), part];

/** Mark the outer and repeated spaces of a message's id, because two ids may differ only in those. */
export const withVisibleSpaces = (id) =>
	id.split(/(^\s+|\s+$|\s{2,})/).map((part, index) => (index % 2 ? h("span", { class: "spaces" }, part) : part));

export const button = (label, onclick, attrs) => h("button", { type: "button", onclick, ...attrs }, label);
export const $ = (id) => document.getElementById(id);
