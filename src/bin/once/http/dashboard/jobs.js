// The jobs, each with its next run, its last ones and its history.

import { h, headings } from "./dom.js";
import { ago, capital, coded, count, exactly, long, now, quoted, sofar, soon } from "./format.js";

const STATUS = {
  SUCCESS: "succeeded",
  FAILED: "failed",
  MISSED: "missed",
  ABANDONED: "abandoned",
  RETRYING: "retrying",
  RUNNING: "running",
};
const statusOf = (execution) => STATUS[execution.status] ?? execution.status;

// A run that is shorter is not worth a change of the page.
const RUNNING_SHOWN_MS = 2000;

export const nameOf = (job) => job.name ?? `job ${job.id}`;
export const recent = (job) => job.recent ?? (job.last ? [job.last] : []);
const action = (job) =>
  job.api ? `${job.method ?? "POST"} ${job.api}` : (job.command ?? []).map(quoted).join(" ");

export const button = (act, text, more) => h("button", { type: "button", "data-act": act, ...more }, text);

// It sleeps for a moment after a click: a double click must not run the job twice.
export const runButton = (job, place, { started }) =>
  button("run-now", "Run now", {
    "data-job": job.id, "data-place": place, "aria-disabled": String(started.has(job.id)),
  });

// Many marks are shown each second, and change only with the answers of the voter.
const known = new WeakMap();
function mark(execution) {
  const shown = known.get(execution) ?? h("span", { class: `mark ${execution.status}`, title: told(execution) });
  known.set(execution, shown);
  return shown;
}

function told(execution) {
  const { durationMs, worker, error, output } = execution;
  const took = durationMs === null || durationMs === undefined ? "" : ` in ${long(durationMs)}`;
  const where = worker ? ` on ${worker}` : "";
  return `${statusOf(execution)} ${exactly(execution.executionTime)}${took}${where}${error || output ? `: ${error || output}` : ""}`;
}

function marks(job) {
  const runs = recent(job);
  if (!runs.length) return h("span", { class: "soft" }, "no runs yet");
  const label = Object.keys(STATUS)
    .map((status) => [runs.filter((run) => run.status === status).length, STATUS[status]])
    .filter(([many]) => many > 0).map((words) => words.join(" ")).join(", ");
  const spoken = `Last ${count(runs.length, "run")}: ${label}`;
  return [
    h("span", { class: "marks", role: "img", "aria-label": spoken }, runs.map(mark)),
    h("span", { class: "soft line" }, ago(runs.at(-1).executionTime)),
  ];
}

function next(job) {
  const last = recent(job).at(-1);
  if (last?.status === "RUNNING" && now() - Date.parse(last.executionTime) > RUNNING_SHOWN_MS) {
    return h("strong", { class: "wait" }, `running for ${sofar(last.executionTime)}`);
  }
  if (job.state === "PAUSED") return h("strong", { class: "wait" }, "paused");
  if (job.state === "OVER" || !job.next) return h("span", { class: "soft" }, "no more runs");
  return h("strong", { title: `${job.next.local ?? job.next.at} ${job.timezone}` }, soon(job.next.at));
}

export function jobRow(job, page) {
  const about = job.description || action(job);
  const schedule = `${job.schedule} ${job.timezone}`;
  const of = { "data-job": job.id };
  return h("li", { key: job.id, class: "row job", ...of },
    h("div", { class: "name" },
      h("strong", { class: "line", title: nameOf(job) }, nameOf(job)),
      h("span", { class: "soft line", title: about }, about)),
    h("div", { class: "next" }, next(job), h("span", { class: "soft line", title: schedule }, schedule)),
    h("div", { class: "runs" }, marks(job)),
    h("div", { class: "buttons", role: "group", "aria-label": nameOf(job) },
      historyButton(job, "jobs", page),
      runButton(job, "jobs", page),
      job.state === "PAUSED" && button("resume", "Resume", { key: "pause", ...of }),
      job.state === "SCHEDULED" && button("pause", "Pause", { key: "pause", ...of })),
    job.state === "SCHEDULED" && job.note && h("p", { key: "note", class: "wide wait" }, coded(job.note)),
    job.notificationError && h("p", { key: "unreported", class: "wide bad" }, capital(job.notificationError)),
    said(job, "jobs", page),
    history(job, "jobs", page));
}

// What came of a button, beside it.
export function said(job, place, { answer }) {
  if (answer?.id !== job.id || answer.place !== place) return null;
  const how = answer.isError
    ? { class: "wide said bad", role: "alert" }
    : { class: "wide said soft", role: "status" };
  return h("p", { key: "said", ...how }, coded(answer.text));
}

const isOpen = (job, place, { opened }) => opened?.id === job.id && opened.place === place;

export const historyButton = (job, place, page) =>
  button("history", "History", {
    "data-job": job.id, "data-place": place, "aria-expanded": String(isOpen(job, place, page)),
  });

export function history(job, place, page) {
  if (!isOpen(job, place, page)) return null;
  const { opened } = page;
  const { executions, next: older } = opened.data ?? { executions: [], next: null };
  const hasPages = opened.before.length > 0 || older !== null;
  return h("div", { key: "history", class: "wide history", "data-history": job.id },
    h("dl", null,
      job.description && [h("dt", null, "About"), h("dd", null, job.description)],
      h("dt", null, "Does"), h("dd", null, h("code", null, action(job))),
      h("dt", null, "Runs"), h("dd", null, `${job.schedule} ${job.timezone}, ${policy(job)}`),
      opened.explained?.length && [h("dt", null, "That is"), h("dd", null, opened.explained.map((text) => h("p", null, coded(text))))],
      h("dt", null, "Id"), h("dd", null, String(job.id))),
    opened.error && h("p", { key: "error", class: "bad" }, coded(opened.error.message)),
    !opened.data && !opened.error && h("p", { key: "wait", class: "soft" }, "Asking for the history .."),
    opened.data && !executions.length && h("p", { key: "none", class: "soft" }, "It has not run yet."),
    h("ol", { key: "runs", role: "list" },
      executions.length > 0 && headings("", "Status", "Started", "Details", "Output"), executions.map(execution)),
    hasPages && h("div", { key: "pages", class: "buttons" },
      button("newer", "Newer", { "aria-disabled": String(!opened.before.length) }),
      button("older", "Older", { "aria-disabled": String(older === null) })));
}

const policy = (job) =>
  job.type === "AT_MOST_ONCE" ? "each time at most once" : "each time until it succeeds";

const execution = (run) => h("li", { key: run.version },
  h("span", { class: "how" }, mark(run), statusOf(run)),
  h("time", { datetime: run.executionTime }, exactly(run.executionTime)),
  h("span", { class: "soft" }, [
    run.durationMs !== null && run.durationMs !== undefined && long(run.durationMs),
    run.worker && `on ${run.worker}`,
    run.retryCount > 0 && count(run.retryCount, "retry").replace("retrys", "retries"),
  ].filter(Boolean).join(", ")),
  run.error && h("span", { class: "error" }, run.error),
  run.output && h("span", { class: "output" }, run.output));
