// Renders each job with its next run, recent runs and history.

import { h, headings } from "./page_dom.js";
import { ago, capitalize, inlineCode, count, exactTime, duration, now, shellQuote, elapsed, countdown } from "./page_words.js";

const STATUS = {
  SUCCESS: "succeeded",
  FAILED: "failed",
  MISSED: "missed",
  ABANDONED: "abandoned",
  RETRYING: "retrying",
  RUNNING: "running",
};
const statusOf = (execution) => STATUS[execution.status] ?? execution.status;

// Shorter runs are not shown as running, to avoid flicker.
const RUNNING_MIN_MS = 2000;

export const nameOf = (job) => job.name ?? `job ${job.id}`;

// Returns the address of this page for one job, or for all jobs if `id` is undefined.
export function pageAddress(id) {
  const address = new URL(location.href);
  // The fragment may be the API token.
  address.hash = "";
  if (id === undefined) address.searchParams.delete("job");
  else address.searchParams.set("job", id);
  return address.href;
}

export const jobLink = (job) => h("a", { href: pageAddress(job.id) }, h("strong", null, nameOf(job)));

export const recentRuns = (job) => job.recent ?? (job.last ? [job.last] : []);
const action = (job) =>
  job.api ? `${job.method ?? "POST"} ${job.api}` : (job.command ?? []).map(shellQuote).join(" ");

export const button = (actionName, text, attributes) =>
  h("button", { type: "button", "data-act": actionName, ...attributes }, text);

// The button is disabled briefly after a click, so that a double click cannot run the job twice.
export const runButton = (job, section, { started }) =>
  button("run-now", "Run now", {
    "data-job": job.id, "data-place": section, "aria-disabled": String(started.has(job.id)),
  });

const isActive = (run) => ["RUNNING", "RETRYING"].includes(run.status);

// A blocked job's runs may be older than its recent ones. Like "Run now", the button is disabled after
// a click, because a second one would stop the next tick.
export const stopButton = (job, section, { started }) =>
  (job.isBlocked || recentRuns(job).some(isActive)) && button("stop", "Stop", {
    key: "stop", "data-job": job.id, "data-place": section, "aria-disabled": String(started.has(job.id)),
    title: "End the running executions. They are not retried",
  });

// Keeps the line breaks of a traceback. Each line is an element, because text has its controls escaped.
export const errorLines = (lines) =>
  h("code", { key: "error", class: "error lines" }, lines.map((line) => h("span", null, line)));

const mark = (execution) => h("span", { class: `mark ${execution.status}` });

// The chart of a job's recent runs: a bar's height is its share of the longest duration. A mark above
// the bar tells the other states from a success without relying on color.
function runChart(runs) {
  const label = Object.keys(STATUS)
    .map((status) => [runs.filter((run) => run.status === status).length, STATUS[status]])
    .filter(([amount]) => amount > 0).map((pair) => pair.join(" ")).join(", ");
  const longestMs = Math.max(...runs.map((run) => run.durationMs ?? 0));
  const scale = longestMs > 0 && duration(longestMs);
  const description = `Last ${count(runs.length, "run")}: ${label}${scale ? `. The longest took ${scale}` : ""}`;

  const bar = (run) => h("span", { class: "run", title: describeRun(run) },
    run.status !== "SUCCESS" && mark(run),
    h("span", { class: `bar ${run.status}`, style: `--share: ${(run.durationMs ?? 0) / (longestMs || 1)};` }));
  return h("span", { class: "chart", role: "img", "aria-label": description },
    runs.map(bar), h("span", { key: "scale", class: "scale soft", title: "The longest of these runs" }, scale));
}

function describeRun(execution) {
  const { durationMs, worker, error, output } = execution;
  const durationText = durationMs === null || durationMs === undefined ? "" : ` in ${duration(durationMs)}`;
  const workerText = worker ? ` on ${worker}` : "";
  return `${statusOf(execution)} ${exactTime(execution.executionTime)}${durationText}${workerText}${error || output ? `: ${error || output}` : ""}`;
}

// Charts are cached, because many are rendered every second but they change only with a new response.
const chartCache = new WeakMap();
function recentRunsCell(job) {
  const runs = recentRuns(job);
  if (!runs.length) return h("span", { class: "soft" }, "no runs yet");
  if (!chartCache.has(job)) chartCache.set(job, runChart(runs));
  return [chartCache.get(job), h("span", { class: "soft line" }, ago(runs.at(-1).executionTime))];
}

function nextRun(job) {
  const last = recentRuns(job).at(-1);
  if (job.isBlocked) return h("strong", { class: "bad" }, "blocked");
  if (last?.status === "RUNNING" && now() - Date.parse(last.executionTime) > RUNNING_MIN_MS) {
    return h("strong", { class: "wait" }, `running for ${elapsed(last.executionTime)}`);
  }
  if (job.state === "PAUSED") return h("strong", { class: "wait" }, "paused");
  if (job.state === "OVER" || !job.next) return h("span", { class: "soft" }, "no more runs");
  if (job.note) return h("strong", { class: "wait" }, "cannot start");
  if (last?.status === "RETRYING") return h("strong", { class: "wait" }, "waiting to retry");
  if (last?.status === "RUNNING" && job.overlap !== "allow") return h("strong", { class: "wait" }, "running");
  return h("strong", { title: exactTime(job.next.at) }, countdown(job.next.at));
}

const scheduleOf = (job) => `${job.isRecurring ? "" : "once: "}${job.schedule} ${job.timezone}`;

export function jobRow(job, page) {
  const detail = job.description || action(job);
  const schedule = scheduleOf(job);
  const jobAttributes = { "data-job": job.id };
  return h("li", { key: job.id, class: "row job", ...jobAttributes },
    h("div", { class: "name" },
      h("span", { class: "line", title: nameOf(job) }, jobLink(job)),
      h("span", { class: "soft line", title: detail }, detail)),
    h("div", { class: "next" }, nextRun(job), h("span", { class: "soft line", title: schedule }, schedule)),
    h("div", { class: "runs" }, recentRunsCell(job)),
    h("div", { class: "buttons", role: "group", "aria-label": nameOf(job) },
      historyButton(job, "jobs", page),
      runButton(job, "jobs", page),
      job.state === "PAUSED" && button("resume", "Resume", { key: "pause", ...jobAttributes }),
      job.state === "SCHEDULED" && button("pause", "Pause", { key: "pause", ...jobAttributes }),
      stopButton(job, "jobs", page)),
    job.state === "SCHEDULED" && job.note && h("p", { key: "note", class: "wide wait" }, inlineCode(capitalize(job.note))),
    job.notificationError && h("p", { key: "unreported", class: "wide bad" }, capitalize(job.notificationError)),
    actionFeedback(job, "jobs", page),
    history(job, "jobs", page));
}

// Renders the result of the last action beside the button that triggered it.
export function actionFeedback(job, section, { feedback }) {
  if (feedback?.id !== job.id || feedback.place !== section) return null;
  const attributes = feedback.isError
    ? { class: "wide said bad", role: "alert" }
    : { class: "wide said soft", role: "status" };
  return h("p", { key: "said", ...attributes }, inlineCode(feedback.text));
}

const isOpen = (job, section, { opened }) => opened?.id === job.id && opened.place === section;

export const historyButton = (job, section, page) =>
  button("history", "History", {
    "data-job": job.id, "data-place": section, "aria-expanded": String(isOpen(job, section, page)),
  });

export function history(job, section, page) {
  if (!isOpen(job, section, page)) return null;
  const { opened } = page;
  const { executions, next: olderCursor } = opened.data ?? { executions: [], next: null };
  // The voter's first sentence gives the upcoming runs in the job's time zone instead of the browser's.
  const notes = (opened.explained ?? []).slice(opened.upcoming ? 1 : 0);
  const hasPages = opened.before.length > 0 || olderCursor !== null;
  return h("div", { key: "history", class: "wide history", "data-history": job.id },
    h("dl", null,
      job.description && [h("dt", null, "About"), h("dd", null, job.description)],
      h("dt", null, "Does"), h("dd", null, h("code", null, action(job))),
      h("dt", null, "Runs"), h("dd", null, `${scheduleOf(job)}, ${policy(job)}`),
      opened.upcoming && [h("dt", null, "Due"), h("dd", { class: "upcoming" }, opened.upcoming.map(exactTime).join(", "))],
      notes.length > 0 && [h("dt", null, "Notes"), h("dd", null, notes.map((text) => h("p", null, inlineCode(text))))],
      h("dt", null, "Id"), h("dd", null, String(job.id))),
    opened.error && h("p", { key: "error", class: "bad" }, inlineCode(opened.error.message)),
    !opened.data && !opened.error && h("p", { key: "wait", class: "soft" }, "Asking for the history .."),
    opened.data && !executions.length && h("p", { key: "none", class: "soft" }, "It has not run yet."),
    h("ol", { key: "runs", role: "list" },
      executions.length > 0 && headings("", "Status", "Started", "Details", "Output"), executions.map(executionRow)),
    hasPages && h("div", { key: "pages", class: "buttons" },
      button("newer", "Newer", { "aria-disabled": String(!opened.before.length) }),
      button("older", "Older", { "aria-disabled": String(olderCursor === null) })));
}

const retries = (amount) => count(amount, "retry").replace("retrys", "retries");

const policy = (job) =>
  job.type === "AT_MOST_ONCE" ? "each time at most once" : `each time with up to ${retries(job.maxRetryCount)}`;

const executionRow = (run) => h("li", { key: run.version },
  h("span", { class: "how" }, mark(run), statusOf(run)),
  h("time", { datetime: run.executionTime }, exactTime(run.executionTime)),
  h("span", { class: "soft" }, [
    run.durationMs !== null && run.durationMs !== undefined && duration(run.durationMs),
    run.worker && `on ${run.worker}`,
    run.retryCount > 0 && retries(run.retryCount),
  ].filter(Boolean).join(", ")),
  run.errorLines ? errorLines(run.errorLines) : run.error && h("span", { class: "error" }, run.error),
  run.output && h("span", { class: "output" }, run.output));
