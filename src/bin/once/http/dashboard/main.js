// Asks the API of this voter again and again, and shows what it answers: what is wrong comes first.

import { fill, h, headings, plain } from "./dom.js";
import { leaseRow, taskRow, voterRow } from "./cluster.js";
import { button, jobRow, nameOf } from "./jobs.js";
import { hasMajority, putAside, summary, troubleRow, troubles } from "./alerts.js";
import { capital, code, count, number, now, setClock, since, soon } from "./format.js";

const EVERY_MS = 2000;
// For the title of a page that is not seen.
const HIDDEN_EVERY_MS = 30_000;
// A voter is asked for a fifth of the time at most, however long its answers are.
const SHARE = 5;
const PATIENCE_MS = 6000;
// While nobody leads, the voter itself waits before it answers.
const PATIENCE_FOR_JOBS_MS = 60_000;
// Rows stay where they are for so long after somebody has used them.
const ORDER_HELD_MS = 10_000;
// How long a page says that a button has worked.
const SAID_MS = 10_000;
// A second click that comes so soon is the end of a double click.
const RUN_AGAIN_MS = 2000;
const FIND_FROM = 15;
const FIND_AFTER_MS = 200;
const HISTORY = 20;
const SHOWN = { trouble: 6, jobs: 50, tasks: 10 };
// How many jobs and tasks the voter tells of: one more than is shown, or as many as it may.
const FIRST = 51;
const FIRST_MAX = 1000;
const TOKEN = "once-token";

const at = (id) => document.getElementById(id);

// What was opened, and what came of the last button.
const page = { opened: null, answer: null, advice: new Set(), all: new Set(), started: new Set() };
const namespace = new URLSearchParams(location.search).get("namespace");

async function ask(path, method = "GET", patience = PATIENCE_FOR_JOBS_MS) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  let response, told;
  try {
    response = await fetch(path, { method, headers, signal: AbortSignal.timeout(patience) });
    told = await response.json();
  } catch {
    throw Object.assign(new Error("the voter does not answer"), { isSilent: true });
  }
  if (response.headers.has("Date")) setClock(response.headers.get("Date"));
  if (!response.ok) {
    const error = new Error(told.error?.message ?? `HTTP ${response.status}`);
    throw Object.assign(error, { needsToken: response.status === 401, hadToken: token !== null });
  }
  return told;
}

const withNamespace = (path) =>
  namespace === null ? path : `${path}${path.includes("?") ? "&" : "?"}namespace=${encodeURIComponent(namespace)}`;

// One of the things that the page asks for. Only the last question counts.
class Part {
  data = null;
  error = null;
  since = null;
  #asked = 0;
  #timer = 0;

  constructor(path, patience) {
    Object.assign(this, { path, patience });
  }

  lookSoon(ms) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.look(), ms);
  }

  async look() {
    clearTimeout(this.#timer);
    const asked = ++this.#asked;
    const began = performance.now();
    let data = null, error = null;
    try {
      data = await ask(this.path(), "GET", this.patience);
    } catch (reason) {
      error = reason;
    }
    if (asked !== this.#asked) return;
    this.data = data ?? this.data;
    this.since = error ? this.since ?? new Date(now()).toISOString() : null;
    this.error = error;
    show();
    if (error?.needsToken) return;
    const pause = Math.max(document.hidden ? HIDDEN_EVERY_MS : EVERY_MS, SHARE * (performance.now() - began));
    this.lookSoon(pause);
  }
}

const status = new Part(() => "api/status", PATIENCE_MS);
// The voter looks at all jobs and tasks. It tells of the first ones, and counts the others.
const overview = new Part(() => {
  const words = at("find").value.trim().slice(0, 200);
  const find = words && `&find=${encodeURIComponent(words)}`;
  return withNamespace(`api/overview?limit=${page.all.size ? FIRST_MAX : FIRST}${find}`);
});
const leases = new Part(() => withNamespace("api/leases"));
const parts = [status, overview, leases];
const refusal = () => parts.find((part) => part.error?.needsToken)?.error;

async function lookAtHistory() {
  const { opened } = page;
  if (!opened) return;
  const before = opened.before.at(-1);
  const from = before === undefined ? "" : `&before=${before}`;
  const path = `api/jobs/${opened.id}/history?limit=${HISTORY}${from}`;
  try {
    const data = await ask(withNamespace(path));
    if (before === opened.before.at(-1)) Object.assign(opened, { data, error: null });
    if (data.explained) opened.explained = data.explained;
  } catch (error) {
    opened.error = error;
  }
  show();
}

// ---- What is shown

let order = [];
let orderedBy = "";
let heldUntil = 0;
for (const type of ["pointermove", "pointerdown", "keydown"]) {
  at("jobs").addEventListener(type, () => (heldUntil = Date.now() + ORDER_HELD_MS));
}

// Nothing moves away under a finger or a mouse. `order` has the jobs as they are shown.
function ordered({ first: told, found }, words) {
  let list = told;
  if (Date.now() < heldUntil && orderedBy === words) {
    const ids = new Set(told.map((job) => job.id));
    // One that has moved behind the first ones stays, too.
    const kept = found > told.length ? order.filter((job) => !ids.has(job.id)) : [];
    const places = new Map(order.map((job, index) => [job.id, index]));
    const place = (job) => places.get(job.id) ?? Infinity;
    list = [...told, ...kept];
    list.sort((one, other) => (place(one) === place(other) ? 0 : place(one) - place(other)));
  }
  [order, orderedBy] = [list, words];
  return list;
}

const HEADINGS = {
  jobs: headings("row job", "Job", "Next run", "Recent runs", "Actions"),
  tasks: headings("row task", "Task", "State", "Last attempt"),
  voters: headings("", "Voter", "Address", "State", "Role"),
  leases: headings("", "Lease", "Holder", "Fencing token"),
};

// The first of `total`, and a button for the others. What the voter does not tell of is said.
function first(what, list, total, row) {
  const isOpen = page.all.has(what) || total <= SHOWN[what] + 1;
  const shown = isOpen ? list : list.slice(0, SHOWN[what]);
  const many = total > FIRST_MAX ? `the first ${number(FIRST_MAX)} of` : "all";
  const all = button("more", `Show ${many} ${number(total)}`, { "data-what": what });
  const rest = total - shown.length;
  const more = !isOpen ? all : rest > 0 && h("span", { class: "soft" }, `${number(rest)} more are not shown.`);
  fill(at(what), HEADINGS[what], shown.map(row), more && h("li", { key: "more", class: "more" }, more));
}

const empty = (...words) => h("li", { key: "empty", class: "soft empty" }, words);

function show() {
  if (page.answer?.until < Date.now()) page.answer = null;
  const refused = refusal();
  hide("data", refused || !parts.some((part) => part.data));
  const isNew = hide("login", !refused);
  if (refused) return showLogin(refused, isNew);
  const found = troubles({
    status: status.data,
    ...overview.data,
    namespace: namespace ?? status.data?.namespace ?? "default",
  });
  showNow(found);
  first("trouble", found.shown, found.total, (trouble) => troubleRow(trouble, page));
  if (status.data) showCluster(status.data);
  if (overview.data) {
    showJobs(overview.data.jobs);
    showTasks(overview.data.tasks);
  }
  if (leases.data) showLeases(leases.data);
  for (const [id, part] of [["jobs", overview], ["tasks", overview], ["trouble", status]]) {
    at(id).classList.toggle("old", part.error !== null);
    if (part !== status) fill(at(`${id}-error`), !status.error && part.error && capital(part.error.message));
  }
}

function hide(id, isHidden) {
  const changes = at(id).hidden !== Boolean(isHidden);
  if (changes) at(id).hidden = isHidden;
  return changes;
}

// The icon tells it, too, where the page is one of many.
function colour(how) {
  if (at("now").className === how) return;
  at("now").className = how;
  at("icon").href = how === "ill" ? "unhealthy.svg" : "healthy.svg";
}

function showLogin({ hadToken }, isNew) {
  if (isNew) at("token").focus();
  colour("");
  fill(at("summary"), hadToken ? "This voter refuses the token" : "This voter asks for its token");
  fill(at("next"));
  document.title = "once: log in";
}

function showNow(found) {
  const broken = parts.find((part) => part.error);
  const isSilent = status.error?.isSilent;
  const isLoaded = parts.every((part) => part.data || part.error);
  const isWell = !found.total && !broken && isLoaded;
  const text = isSilent ? `The voter has not answered ${since(status.since)}`
    : found.total ? summary(found.kinds)
    : broken ? capital(broken.error.message)
    : isLoaded ? "All is well" : "Asking the voter ..";
  const next = hasMajority(status.data ?? {}) && overview.data?.jobs.next;
  colour(isWell ? "well" : isLoaded ? "ill" : "");
  fill(at("summary"), text);
  fill(at("next"), isSilent
    ? "The grey data is old. The page asks again and again."
    : next && ["next: ", h("strong", null, nameOf(next)), ` ${soon(next.next.at)}`]);
  const cluster = status.data?.cluster ?? "once";
  document.title = plain(isWell || !isLoaded ? cluster : `${isSilent ? "No answer" : text} - ${cluster}`);
}

function showCluster(told) {
  const { voters } = told;
  fill(at("cluster"), h("span", { class: "line", title: told.cluster }, told.cluster));
  const own = voters.find((voter) => voter.nodeId === told.nodeId);
  fill(at("source"), namespace !== null && `namespace ${namespace}, `, own && `as voter ${own.name} sees it`);
  fill(at("voters-title"), `${count(voters.length, "voter")}, ${told.leader ?? "none"} leads`);
  fill(at("voters"), HEADINGS.voters, voters.map((voter) => voterRow(voter, told)));
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  fill(at("about"), `once ${told.version ?? ""} · Times are in ${zone}`);
}

function showLeases({ leases: held, total }) {
  hide("leases-fold", !total);
  fill(at("leases-title"), count(total, "lease"));
  fill(at("leases"), HEADINGS.leases, held.map(leaseRow));
}

function showJobs(jobs) {
  const { found, total } = jobs;
  const words = at("find").value.trim();
  hide("find", total < FIND_FROM);
  fill(at("jobs-count"), words ? `${number(found)} of ${number(total)}` : total > 0 && number(total));
  if (found) first("jobs", ordered(jobs, words), found, (job) => jobRow(job, page));
  else if (words) fill(at("jobs"), empty("No job has these words."));
  else fill(at("jobs"), empty("No jobs yet. Create one: ", code("once jobs create -f job.json")));
}

function showTasks({ first: list, total }) {
  fill(at("tasks-count"), total > 0 && number(total));
  if (total) first("tasks", list, total, taskRow);
  else fill(at("tasks"), empty("No tasks yet. Run a command once: ", code("once run NAME -- COMMAND")));
}

// ---- What the buttons do

const DONE = {
  "run-now": "It runs as soon as a worker takes it.",
  pause: "It is paused.",
  resume: "It is scheduled again.",
};

async function change(verb, id, place) {
  if (verb === "run-now") page.started.add(id);
  const tell = (text, isError = false) => {
    page.answer = { id, place, text, isError, until: isError ? Infinity : Date.now() + SAID_MS };
    show();
  };
  tell("Asking the voter ..");
  try {
    await ask(withNamespace(`api/jobs/${id}/${verb}`), "POST");
    tell(DONE[verb]);
  } catch (error) {
    tell(error.message, true);
  }
  setTimeout(() => page.started.delete(id) && show(), RUN_AGAIN_MS);
  overview.look();
}

const toggle = (set, item) => (set.has(item) ? set.delete(item) : set.add(item));

const ACTS = {
  history({ job, place }) {
    const id = Number(job);
    const isOpen = page.opened?.id === id && page.opened.place === place;
    page.opened = isOpen ? null : { id, place, before: [], data: null, error: null };
    return lookAtHistory();
  },
  older() {
    const { before, data } = page.opened;
    before.push(data.next);
    // Once for each page.
    data.next = null;
    return lookAtHistory();
  },
  newer() {
    page.opened.before.pop();
    return lookAtHistory();
  },
  advice: ({ key }) => toggle(page.advice, key),
  seen: ({ key }) => putAside(key),
  more({ what }) {
    page.all.add(what);
    return overview.look();
  },
};

document.addEventListener("click", (event) => {
  const pressed = event.target.closest("button[data-act]");
  if (!pressed || pressed.getAttribute("aria-disabled") === "true") return;
  const { act, job, place = "jobs" } = pressed.dataset;
  if (ACTS[act]) ACTS[act](pressed.dataset);
  else change(act, Number(job), place);
  show();
});

at("find").addEventListener("input", () => overview.lookSoon(FIND_AFTER_MS));

// ---- Log in, and begin

function look() {
  for (const part of parts) part.look();
}

// http://127.0.0.1:8080/#TOKEN logs in. The token never goes to the server in a URL.
function takeToken() {
  if (location.hash.length < 2) return;
  sessionStorage.setItem(TOKEN, location.hash.slice(1));
  history.replaceState(null, "", location.pathname + location.search);
}

addEventListener("hashchange", () => {
  takeToken();
  look();
});

at("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem(TOKEN, at("token").value.trim());
  at("token").value = "";
  look();
});

document.addEventListener("visibilitychange", () => document.hidden || refusal() || look());

// Countdowns change with the seconds of the clock.
function tick() {
  if (!document.hidden && !refusal()) show();
  setTimeout(tick, 1000 - (now() % 1000));
}

takeToken();
look();
tick();
setInterval(() => document.hidden || lookAtHistory(), EVERY_MS);
