// Keeps the page up to date, and applies the filter while the user types.
//
// The daemon renders the page. This script loads it again and changes what differs. It makes no HTML itself, so names
// from the mesh stay text.

const INTERVAL = 5_000;
// The shortest time between two loads.
const PAUSE = 300;
// Any other event is shown after the interval.
const EVENTS = "alive available conflict dead degraded ejected failing forgotten joined leader left readmitted recovered replaced reset suspect unavailable";

// Without the user name and password of a URL, which `fetch` rejects.
const root = location.origin + location.pathname;
const connection = document.getElementById("connection");
const search = document.getElementById("search");
const form = document.getElementById("ask");
let query = location.search;

// Returns the status, and the page as it is now if the response is one. A request does not run the scripts in it.
const load = () => new Promise(done => {
    const request = new XMLHttpRequest();
    request.open("GET", root + query);
    // Then the node refuses a token without a password dialog, behind which this request would time out.
    request.setRequestHeader("X-Requested-With", "XMLHttpRequest");
    request.responseType = "document";
    request.timeout = 2 * INTERVAL;
    // The page of a node or a service that is gone has the status 404.
    request.onloadend = () => done({status: request.status, page: request.response?.getElementById("content") && request.response});
    request.send();
});

// Makes `old` equal to `fresh`. Elements stay as they are if they can, with the focus and the selection in them.
function update(old, fresh) {
    if (old.isEqualNode(fresh)) return;
    if (old.nodeName !== fresh.nodeName || !(old instanceof Element)) return old.replaceWith(fresh);
    for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
    for (const {name, value} of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    const children = [...fresh.childNodes];
    while (old.childNodes.length > children.length) old.lastChild.remove();
    children.forEach((child, index) => {
        if (index < old.childNodes.length) update(old.childNodes[index], child);
        else old.append(child);
    });
}

function show(page) {
    const agent = form?.agent.value;
    const link = document.activeElement?.closest("a");
    const href = link?.getAttribute("href");
    for (const part of document.querySelectorAll("[data-live]")) {
        const fresh = page.getElementById(part.id);
        if (fresh) update(part, fresh);
    }
    if (agent) form.agent.value = agent;
    // Rows change places with their states. Enter must still open what the user has chosen.
    if (link && (!link.isConnected || link.getAttribute("href") !== href)) {
        [...document.links].find(other => other.getAttribute("href") === href)?.focus({preventScroll: true});
    }
}

let isWanted = false;
let isLoading = false;
let lastAnswer = new Date();

async function refresh() {
    isWanted = true;
    if (isLoading) return;
    isLoading = true;
    while (isWanted && !document.hidden) {
        isWanted = false;
        const {status, page} = await load();
        if (page) {
            lastAnswer = new Date();
            show(page);
        }
        document.body.classList.toggle("stale", !page);
        connection.className = page ? "state good" : "state bad";
        const failure = status === 401 || status === 403 ? "Access denied" : "No answer";
        const text = page ? "Live" : `${failure} since ${lastAnswer.toLocaleTimeString()}`;
        // Screen readers announce each change.
        if (connection.textContent !== text) connection.textContent = text;
        await new Promise(done => setTimeout(done, PAUSE));
    }
    isLoading = false;
}

// Only a visible page follows the events: a browser opens no more than six connections to a node.
let stream;
function follow() {
    stream?.close();
    if (document.hidden) return;
    refresh();
    if (!("mesh" in document.body.dataset)) return;
    stream = new EventSource(`${root}v1/mesh/events`);
    for (const type of EVENTS.split(" ")) stream.addEventListener(type, refresh);
}
document.addEventListener("visibilitychange", follow);
setInterval(() => stream?.readyState === EventSource.CLOSED ? follow() : refresh(), INTERVAL);
follow();

// The page of one node or service has nothing to filter. There, Enter searches the overview.
search.addEventListener("input", () => {
    if (!document.querySelector("[data-filtered]")) return;
    query = `?${new URLSearchParams(new FormData(search))}`;
    refresh();
    history.replaceState(null, "", query);
});
document.addEventListener("keydown", event => {
    if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input, select")) return;
    event.preventDefault();
    search.filter.focus();
});
