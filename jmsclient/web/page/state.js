/* The page's state, in one object. Call `render` after changing it. */

export const page = {
	now: null, // the latest overview from the server
	updatedAt: Date.now(), // the time at which the latest overview arrived
	locked: false, // true if the user must sign in before any data is shown
	path: [], // the route: the view, followed by the items that are open in it
	problems: new Map(), // all problems since the view was opened; resolved ones stay, so that the rows do not shift
	filter: "",
	// Each of the next four is null, { pending }, { error, status } or the server's response. Its `requestKey` identifies the request.
	list: null,
	reasons: null,
	message: null,
	holders: null,
	newCounts: { in_doubt: 0, dead_letter: 0 }, // the numbers of new messages since the lists were loaded
	selected: new Set(),
	handled: new Map(), // the outcome of each message or group that was acted on since the lists were loaded
};

export const render = () => dispatchEvent(new Event("render"));
export const hashFor = (...path) => "#/" + path.map(encodeURIComponent).join("/");
export const wideScreen = matchMedia("(min-width: 900px)");

export function clearLists() {
	Object.assign(page, { list: null, reasons: null, message: null, newCounts: { in_doubt: 0, dead_letter: 0 } });
	page.handled.clear();
	page.selected.clear();
}
