// The dashboard's entry point: polls this voter's API and renders the responses, alerts first.

import { render, h, headings, sanitize } from "./page_dom.js";
import { leaseRow, taskRow, voterRow } from "./page_cluster.js";
import { button, jobLink, jobRow, pageAddress } from "./page_jobs.js";
import { isQuorumAvailable, dismiss, summary, alertRow, collectAlerts } from "./page_trouble.js";
import { capitalize, code, count, inlineCode, number, now, sentence, syncClock, since, countdown } from "./page_words.js";

const POLL_INTERVAL_MS = 2000;
// A background tab keeps polling, so that its title stays current.
const HIDDEN_POLL_INTERVAL_MS = 30_000;
// The delay between polls is at least this multiple of the last response time, which bounds the load.
const POLL_BACKOFF_FACTOR = 5;
const STATUS_TIMEOUT_MS = 6000;
// Longer, because the voter delays its response while there is no Raft leader.
const REQUEST_TIMEOUT_MS = 60_000;
// Job rows keep their order for this long after pointer or keyboard activity.
const ORDER_FREEZE_MS = 10_000;
// How long the confirmation of a successful action stays visible.
const FEEDBACK_TIMEOUT_MS = 10_000;
// A second click within this time counts as part of a double click.
const RUN_DEBOUNCE_MS = 2000;
const SEARCH_JOBS_MIN = 15;
const SEARCH_DEBOUNCE_MS = 200;
const HISTORY_PAGE_SIZE = 20;
const COLLAPSED_ROWS = { trouble: 6, jobs: 50, tasks: 10 };
// On a phone, more alerts would push the jobs off the first screen. The width is that of page.css.
const PHONE = matchMedia("(max-width: 800px)");
const PHONE_COLLAPSED_ROWS = { ...COLLAPSED_ROWS, trouble: 1 };
// How many jobs and tasks to request: one more than a collapsed list shows, or the API's maximum.
const OVERVIEW_LIMIT = 51;
const OVERVIEW_LIMIT_MAX = 1000;
const TOKEN_KEY = "once-token";

const byId = (id) => document.getElementById(id);

// UI state: what is expanded, and the result of the last action.
const page = { opened: null, feedback: null, advice: new Set(), all: new Set(), started: new Set() };
const parameters = new URLSearchParams(location.search);
const namespace = parameters.get("namespace");
// With `?job=ID`, the list has only that job, and its history is open.
const linkedId = /^\d+$/.test(parameters.get("job")) ? parameters.get("job") : null;

async function request(path, method = "GET", timeoutMs = REQUEST_TIMEOUT_MS) {
  const token = sessionStorage.getItem(TOKEN_KEY);
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  let response, body;
  try {
    response = await fetch(path, { method, headers, signal: AbortSignal.timeout(timeoutMs) });
    body = await response.json();
  } catch {
    throw Object.assign(new Error("the voter does not answer"), { isUnresponsive: true });
  }
  if (response.headers.has("Date")) syncClock(response.headers.get("Date"));
  if (!response.ok) {
    const error = new Error(body.error?.message ?? `HTTP ${response.status}`);
    throw Object.assign(error, { needsToken: response.status === 401, hadToken: token !== null });
  }
  return body;
}

const withNamespace = (path) =>
  namespace === null ? path : `${path}${path.includes("?") ? "&" : "?"}namespace=${encodeURIComponent(namespace)}`;

// Polls one endpoint. Responses to superseded requests are dropped.
class Poller {
  data = null;
  error = null;
  since = null;
  #lastRequestId = 0;
  #timer = 0;

  constructor(path, timeoutMs) {
    Object.assign(this, { path, timeoutMs });
  }

  pollAfter(ms) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.poll(), ms);
  }

  async poll() {
    clearTimeout(this.#timer);
    const requestId = ++this.#lastRequestId;
    const startedAt = performance.now();
    let data = null, error = null;
    try {
      data = await request(this.path(), "GET", this.timeoutMs);
    } catch (reason) {
      error = reason;
    }
    if (requestId !== this.#lastRequestId) return;
    this.data = data ?? this.data;
    this.since = error ? this.since ?? new Date(now()).toISOString() : null;
    this.error = error;
    show();
    if (error?.needsToken) return;
    const delayMs = Math.max(
      document.hidden ? HIDDEN_POLL_INTERVAL_MS : POLL_INTERVAL_MS,
      POLL_BACKOFF_FACTOR * (performance.now() - startedAt),
    );
    this.pollAfter(delayMs);
  }
}

const status = new Poller(() => "api/status", STATUS_TIMEOUT_MS);
// The voter scans all jobs and tasks, returns the first ones and counts the rest.
const overview = new Poller(() => {
  const query = byId("find").value.trim().slice(0, 200);
  const find = query && `&find=${encodeURIComponent(query)}`;
  return withNamespace(`api/overview?limit=${page.all.size ? OVERVIEW_LIMIT_MAX : OVERVIEW_LIMIT}${find}`);
});
const leases = new Poller(() => withNamespace("api/leases"));
const pollers = [status, overview, leases];
// It is not among `pollers`, because a deleted job is no fault of the voter.
const linkedJob = linkedId && new Poller(() => withNamespace(`api/jobs/${linkedId}`));
const authError = () => pollers.find((poller) => poller.error?.needsToken)?.error;

async function loadHistory() {
  const { opened } = page;
  if (!opened) return;
  const before = opened.before.at(-1);
  const cursor = before === undefined ? "" : `&before=${before}`;
  const path = `api/jobs/${opened.id}/history?limit=${HISTORY_PAGE_SIZE}${cursor}`;
  try {
    const data = await request(withNamespace(path));
    if (before === opened.before.at(-1)) Object.assign(opened, { data, error: null });
    if (before === undefined) Object.assign(opened, { explained: data.explained, upcoming: data.upcoming });
  } catch (error) {
    opened.error = error;
  }
  show();
}

// ---- Rendering

let order = [];
let orderQuery = "";
let frozenUntil = 0;
for (const type of ["pointermove", "pointerdown", "keydown"]) {
  byId("jobs").addEventListener(type, () => (frozenUntil = Date.now() + ORDER_FREEZE_MS));
}

// Keeps rows from moving under the pointer. `order` holds the jobs as currently displayed.
function stableOrder({ first: latest, found }, query) {
  let list = latest;
  if (Date.now() < frozenUntil && orderQuery === query) {
    const ids = new Set(latest.map((job) => job.id));
    // Also keep a job that has dropped out of the truncated response.
    const kept = found > latest.length ? order.filter((job) => !ids.has(job.id)) : [];
    const positions = new Map(order.map((job, index) => [job.id, index]));
    const position = (job) => positions.get(job.id) ?? Infinity;
    list = [...latest, ...kept];
    list.sort((a, b) => (position(a) === position(b) ? 0 : position(a) - position(b)));
  }
  [order, orderQuery] = [list, query];
  return list;
}

const HEADINGS = {
  jobs: headings("row job", "Job", "Next run", "Recent runs", "Actions"),
  tasks: headings("row task", "Task", "State", "Last attempt"),
  voters: headings("", "Voter", "Address", "State", "Role"),
  leases: headings("", "Lease", "Holder", "Fencing token"),
};

// Renders the first rows of `total`, then a button that expands the list or a count of omitted rows.
function showRows(listId, list, total, row) {
  const collapsedRows = (PHONE.matches ? PHONE_COLLAPSED_ROWS : COLLAPSED_ROWS)[listId];
  const isOpen = page.all.has(listId) || total <= collapsedRows + 1;
  const shown = isOpen ? list : list.slice(0, collapsedRows);
  const extent = total > OVERVIEW_LIMIT_MAX ? `the first ${number(OVERVIEW_LIMIT_MAX)} of` : "all";
  const all = button("more", `Show ${extent} ${number(total)}`, { "data-what": listId });
  const rest = total - shown.length;
  const more = !isOpen ? all : rest > 0 && h("span", { class: "soft" }, `${number(rest)} more are not shown.`);
  render(byId(listId), HEADINGS[listId], shown.map(row), more && h("li", { key: "more", class: "more" }, more));
}

const empty = (...children) => h("li", { key: "empty", class: "soft empty" }, children);

function show() {
  if (page.feedback?.until < Date.now()) page.feedback = null;
  const loginError = authError();
  setHidden("data", loginError || !pollers.some((poller) => poller.data));
  const isNew = setHidden("login", !loginError);
  if (loginError) return showLogin(loginError, isNew);
  const alerts = collectAlerts({
    status: status.data,
    ...overview.data,
    namespace: namespace ?? status.data?.namespace ?? "default",
  });
  showSummary(alerts);
  showRows("trouble", alerts.shown, alerts.total, (entry) => alertRow(entry, page));
  if (status.data) showCluster(status.data);
  if (overview.data) {
    if (linkedJob) showLinkedJob(overview.data.jobs.total);
    else showJobs(overview.data.jobs);
    showTasks(overview.data.tasks);
  }
  if (leases.data) showLeases(leases.data);
  for (const [id, poller] of [["jobs", overview], ["tasks", overview], ["trouble", status]]) {
    byId(id).classList.toggle("old", poller.error !== null);
    if (poller !== status) render(byId(`${id}-error`), !status.error && poller.error && capitalize(poller.error.message));
  }
}

function setHidden(id, isHidden) {
  const changed = byId(id).hidden !== Boolean(isHidden);
  if (changed) byId(id).hidden = isHidden;
  return changed;
}

// Also sets the favicon, so that the health is visible among many tabs.
function setHealth(health) {
  if (byId("now").className === health) return;
  byId("now").className = health;
  byId("icon").href = health === "ill" ? "ill.svg" : "well.svg";
}

function showLogin({ hadToken }, isNew) {
  if (isNew) byId("token").focus();
  setHealth("");
  render(byId("summary"), hadToken ? "This voter refuses the token" : "This voter asks for its token");
  render(byId("next"));
  document.title = "once: log in";
}

function showSummary(alerts) {
  const failedPoller = pollers.find((poller) => poller.error);
  const isUnresponsive = status.error?.isUnresponsive;
  const isLoaded = pollers.every((poller) => poller.data || poller.error);
  const isHealthy = !alerts.total && !failedPoller && isLoaded;
  const text = isUnresponsive ? `The voter has not answered ${since(status.since)}`
    : alerts.total ? summary(alerts.kinds)
    : failedPoller ? capitalize(failedPoller.error.message)
    : isLoaded ? "All is well" : "Asking the voter ..";
  const next = isQuorumAvailable(status.data ?? {}) && overview.data?.jobs.next;
  setHealth(isHealthy ? "well" : isLoaded ? "ill" : "");
  render(byId("summary"), text);
  render(byId("next"), isUnresponsive
    ? "The grey data is old. The page asks again and again."
    : next && ["next: ", jobLink(next), ` ${countdown(next.next.at)}`]);
  const cluster = status.data?.cluster ?? "once";
  document.title = sanitize(isHealthy || !isLoaded ? cluster : `${isUnresponsive ? "No answer" : text} - ${cluster}`);
}

function showCluster(clusterStatus) {
  const { voters } = clusterStatus;
  render(byId("cluster"), h("span", { class: "line", title: clusterStatus.cluster }, clusterStatus.cluster));
  const own = voters.find((voter) => voter.nodeId === clusterStatus.nodeId);
  render(byId("source"), namespace !== null && `namespace ${namespace}, `, own && `as voter ${own.name} sees it`);
  render(byId("voters-title"), `${count(voters.length, "voter")}, ${clusterStatus.leader ?? "none"} leads`);
  render(byId("voters"), HEADINGS.voters, voters.map((voter) => voterRow(voter, clusterStatus)));
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  render(byId("about"), `once ${clusterStatus.version ?? ""} · Times are in ${zone}`);
}

function showLeases({ leases: heldLeases, total }) {
  setHidden("leases-fold", !total);
  render(byId("leases-title"), count(total, "lease"));
  render(byId("leases"), HEADINGS.leases, heldLeases.map(leaseRow));
}

function showJobs(jobs) {
  const { found, total } = jobs;
  const query = byId("find").value.trim();
  setHidden("find", total < SEARCH_JOBS_MIN);
  render(byId("jobs-count"), query ? `${number(found)} of ${number(total)}` : total > 0 && number(total));
  if (found) showRows("jobs", stableOrder(jobs, query), found, (job) => jobRow(job, page));
  else if (query) render(byId("jobs"), empty("No job has these words."));
  else render(byId("jobs"), empty("No jobs yet. Create one: ", code("once jobs create -f job.json")));
}

function showLinkedJob(total) {
  const { data: job, error } = linkedJob;
  render(byId("jobs-count"), h("a", { href: pageAddress() }, `Show all ${number(total)}`));
  if (error && !error.isUnresponsive) render(byId("jobs"), empty(inlineCode(sentence(error.message))));
  else if (job) showRows("jobs", [job], 1, () => jobRow(job, page));
}

function showTasks({ first: list, total }) {
  render(byId("tasks-count"), total > 0 && number(total));
  if (total) showRows("tasks", list, total, taskRow);
  else render(byId("tasks"), empty("No tasks yet. Run a command once: ", code("once run NAME -- COMMAND")));
}

// ---- Actions

// Of the voter's sentences about a job, one says why the requested run waits (`explain_waiting_run`).
function describeRequestedRun({ explained = [] }) {
  const reason = explained.find((text) => text.startsWith("the requested run "));
  return reason ? sentence(reason) : "It runs as soon as a worker takes it.";
}

const SUCCESS_MESSAGES = {
  "run-now": describeRequestedRun,
  pause: () => "It is paused.",
  resume: () => "It is scheduled again.",
  stop: ({ executions }) => (executions.length ? `${count(executions.length, "run")} ended.` : "Nothing was running."),
};

async function runJobAction(verb, id, section) {
  if (["run-now", "stop"].includes(verb)) page.started.add(id);
  const showFeedback = (text, isError = false) => {
    page.feedback = { id, place: section, text, isError, until: isError ? Infinity : Date.now() + FEEDBACK_TIMEOUT_MS };
    show();
  };
  showFeedback(verb === "stop" ? "Waiting for the run to end .." : "Asking the voter ..");
  try {
    const response = await request(withNamespace(`api/jobs/${id}/${verb}`), "POST");
    showFeedback(SUCCESS_MESSAGES[verb](response));
  } catch (error) {
    showFeedback(error.message, true);
  }
  setTimeout(() => page.started.delete(id) && show(), RUN_DEBOUNCE_MS);
  overview.poll();
  linkedJob?.poll();
}

const toggle = (set, item) => (set.has(item) ? set.delete(item) : set.add(item));

const ACTIONS = {
  history({ job, place: section }) {
    const id = Number(job);
    const isOpen = page.opened?.id === id && page.opened.place === section;
    page.opened = isOpen ? null : { id, place: section, before: [], data: null, error: null };
    return loadHistory();
  },
  older() {
    const { before, data } = page.opened;
    before.push(data.next);
    // Consume the cursor, so that a second click cannot push it again.
    data.next = null;
    return loadHistory();
  },
  newer() {
    page.opened.before.pop();
    return loadHistory();
  },
  advice: ({ key }) => toggle(page.advice, key),
  seen: ({ key }) => dismiss(key),
  more({ what: listId }) {
    page.all.add(listId);
    return overview.poll();
  },
};

document.addEventListener("click", (event) => {
  const pressed = event.target.closest("button[data-act]");
  if (!pressed || pressed.getAttribute("aria-disabled") === "true") return;
  const { act, job, place: section = "jobs" } = pressed.dataset;
  if (ACTIONS[act]) ACTIONS[act](pressed.dataset);
  else runJobAction(act, Number(job), section);
  show();
});

byId("find").addEventListener("input", () => overview.pollAfter(SEARCH_DEBOUNCE_MS));

// ---- Login and startup

function pollAll() {
  for (const poller of pollers) poller.poll();
  linkedJob?.poll();
}

// http://127.0.0.1:8080/#TOKEN logs in. The token never goes to the server in a URL.
function readTokenFromHash() {
  if (location.hash.length < 2) return;
  sessionStorage.setItem(TOKEN_KEY, location.hash.slice(1));
  history.replaceState(null, "", location.pathname + location.search);
}

addEventListener("hashchange", () => {
  readTokenFromHash();
  pollAll();
});

byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem(TOKEN_KEY, byId("token").value.trim());
  byId("token").value = "";
  pollAll();
});

document.addEventListener("visibilitychange", () => document.hidden || authError() || pollAll());

// Renders on each full second of the voter's clock, to advance the countdowns.
function tick() {
  if (!document.hidden && !authError()) show();
  setTimeout(tick, 1000 - (now() % 1000));
}

readTokenFromHash();
pollAll();
if (linkedId) ACTIONS.history({ job: linkedId, place: "jobs" });
tick();
setInterval(() => document.hidden || loadHistory(), POLL_INTERVAL_MS);
