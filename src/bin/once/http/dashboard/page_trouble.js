// Derives alerts from the API's responses, each with its cause and remedy.

import { h } from "./page_dom.js";
import {
  actionFeedback, button, errorLines, history, historyButton, jobLink, recentRuns, runButton, stopButton,
} from "./page_jobs.js";
import { capitalize, inlineCode, count, now, shellQuote, sentence, countdown, dateTimePhrase } from "./page_words.js";

// With more kinds of alerts than this, the summary omits their states.
const KINDS_MAX = 4;

// The job states that raise an alert, in the order of the summary.
const STATES = ["STUCK", "FAILED", "MISSED", "ABANDONED", "RETRYING", "UNREPORTED"];

// Alerts dismissed in this browser. A job's next failure has a different key, so it appears again.
const DISMISSED_KEY = "once-seen";
const DISMISSED_MAX = 1000;
const dismissedKeys = () => JSON.parse(localStorage.getItem(DISMISSED_KEY) ?? "[]");
export const dismiss = (key) =>
  localStorage.setItem(DISMISSED_KEY, JSON.stringify([...dismissedKeys(), key].slice(-DISMISSED_MAX)));

// `shown` has the alerts that the voter returned in detail; `kinds` also counts the omitted ones.
export function collectAlerts({ status, jobs, tasks, namespace }) {
  const cluster = status ? clusterAlerts(status) : [];
  const stuck = jobs?.stuck ?? [];
  const runs = [
    ...(jobs?.failing ?? []).map(jobAlert).sort((a, b) => a.isRetried - b.isRetried),
    ...(jobs?.unreported ?? []).map(notificationAlert),
    ...(tasks?.failed ?? []).map((task) => taskAlert(task, namespace)),
  ].map((entry) => ({ ...entry, dismissKey: entry.since && `${namespace} ${entry.key} ${entry.since}` }));
  const dismissed = new Set(dismissedKeys());
  const [hidden, visible] = [true, false].map((isDismissed) =>
    runs.filter((entry) => dismissed.has(entry.dismissKey) === isDismissed));
  const kind = (noun, state, total = 0) => {
    const hiddenCount = hidden.filter((entry) => entry.noun === noun && entry.state === state.toLowerCase()).length;
    return { noun, state: state.toLowerCase(), amount: total - hiddenCount };
  };
  const kinds = [
    ...cluster.filter(({ noun }) => !noun).map(({ state }) => ({ noun: "", state, amount: 1 })),
    { noun: "voter", state: "down", amount: cluster.filter(({ noun }) => noun === "voter").length },
    ...STATES.map((state) => kind("job", state, jobs?.trouble[state])),
    ...["failed", "abandoned"].map((state) => kind("task", state, tasks?.trouble[state])),
  ].filter(({ amount }) => amount > 0);
  const sum = (list) => list.reduce((total, { amount }) => total + amount, 0);
  // Jobs that are stuck for the same reason share one alert.
  const merged = sum(stuck.map((note) => ({ amount: note.count - 1 })));
  return { kinds, total: sum(kinds) - merged, shown: [...cluster, ...stuck.map(stuckJobsAlert), ...visible] };
}

export function summary(kinds) {
  const describe = ({ noun, state, amount }) => (noun ? `${count(amount, noun)} ${state}` : state);
  const isShort = kinds.length <= KINDS_MAX;
  // A job can be both stuck and failed, so the counts cannot be summed.
  const nouns = new Set(kinds.map(({ noun }) => noun).filter(Boolean));
  const shown = isShort ? kinds.map(describe)
    : [...kinds.filter(({ noun }) => !noun).map(describe), ...[...nouns].map((noun) => `${noun}s in trouble`)];
  return capitalize(shown.join(", "));
}

export const isQuorumAvailable = (status) => status.isConnected ?? true;

function clusterAlerts(status) {
  const { voters, failure } = status;
  const down = voters.filter((voter) => !voter.linked);
  const quorum = Math.floor(voters.length / 2) + 1;
  const failuresTolerated = voters.length - down.length - quorum;
  const hasQuorum = isQuorumAvailable(status);
  const alerts = [];
  if (failure) {
    const title = "This voter has failed";
    alerts.push({ key: "failure", noun: "", state: title.toLowerCase(), title, error: failure });
  }
  if (!hasQuorum) {
    const [state, title] = failuresTolerated < 0
      ? ["no quorum", "No quorum of the voters is up"]
      : ["no leader", "No voter leads now"];
    const hint = failuresTolerated < 0
      ? `Nothing is written, and no job starts, until ${quorum} of ${count(voters.length, "voter")} are up.`
      : "Nothing is written, and no job starts, until the voters have elected a leader.";
    alerts.push({ key: "majority", noun: "", state, title, hint });
  }
  const hint = !hasQuorum ? null
    : failuresTolerated > 0 ? `Writes still work, also if ${failuresTolerated} more ${failuresTolerated > 1 ? "go" : "goes"} down.`
    : "Writes still work. One more loss stops them.";
  return alerts.concat(down.map((voter) => ({
    key: `voter ${voter.name}`, noun: "voter", state: "down",
    title: [h("strong", null, `Voter ${voter.name}`), " is down"],
    error: voter.error, hint, advice: [
      `Look whether \`once serve --voter ${shellQuote(voter.name)}\` runs on its machine, and what its log says.`,
      `If it runs, look whether the other voters reach ${voter.address}.`,
      "If its disk is lost, start it with an empty data directory. " +
        `Then run \`once members replace ${shellQuote(voter.name)}\`.`,
    ],
  })));
}

const stuckJobsAlert = ({ note, count: amount, job }) => ({
  key: `note ${note}`, error: note, blockedJob: amount === 1 && job.isBlocked && job,
  title: amount > 1
    ? [h("strong", null, count(amount, "job")), " do not run"]
    : [jobLink(job), " does not run"],
});

const STATUS_LABELS = {
  FAILED: ["failed", "failed"],
  MISSED: ["missed", "was missed"],
  ABANDONED: ["abandoned", "was abandoned"],
  RETRYING: ["retrying", "failed"],
};

// Uses the last run that ended or failed, so that the alert stays while the job runs again.
function jobAlert(job) {
  const ended = recentRuns(job).filter((run) => run.status !== "RUNNING" || run.retryCount > 0).at(-1);
  const isRetried = ["RETRYING", "RUNNING"].includes(ended?.status);
  const [state, verb] = STATUS_LABELS[isRetried ? "RETRYING" : ended.status];
  const suffix = isRetried ? " and is tried again" : job.failures > 1 ? `, ${job.failures} times in a row` : "";
  return {
    key: `job ${job.id}`, noun: "job", state, job, isRetried, error: ended.error, lines: ended.errorLines,
    since: !isRetried && ended.executionTime,
    title: [jobLink(job), ` ${verb} ${dateTimePhrase(ended.executionTime)}${suffix}`],
    hint: [retryHint(job, ended), !isRetried && nextRunHint(job)].filter(Boolean).join(" "),
  };
}

const notificationAlert = (job) => ({
  key: `notification ${job.id}`, noun: "job", state: "unreported", error: job.notificationError,
  since: `${job.last?.executionTime} ${job.notificationError}`,
  title: ["A failure of ", jobLink(job), " was not reported"],
  hint: "Check its webhook or command.",
});

function retryHint(job, { status, retryCount }) {
  const isAtMostOnce = job.type === "AT_MOST_ONCE";
  if (status === "MISSED") return ""; // the error says why
  if (status === "ABANDONED") {
    return "Its worker stopped: nobody knows how it ended. It runs at most once, so it was not started again.";
  }
  if (status === "FAILED" && isAtMostOnce) return "It runs at most once, so it was not retried.";
  const soFar = status === "FAILED" ? "" : " so far";
  return retryCount > 0 ? `It was retried ${count(retryCount, "time")}${soFar}.` : "";
}

function nextRunHint(job) {
  if (job.state === "PAUSED") return "It is paused.";
  if (!job.next) return "It will not run again by itself.";
  if (job.note) return "";
  // The job's own row shows the countdown of the last minute.
  return Date.parse(job.next.at) - now() > 60_000 ? `Next run: ${countdown(job.next.at)}.` : "";
}

function taskAlert({ metadata: { name }, status }, namespace) {
  const host = status.executor ?? "its machine";
  const taskArgs = `${shellQuote(name)}${namespace === "default" ? "" : ` --namespace ${shellQuote(namespace)}`}`;
  const isAbandoned = status.state === "abandoned";
  const verb = isAbandoned ? "was abandoned" : "failed";
  return {
    key: `task ${name}`, noun: "task", state: status.state, since: status.endedAt ?? status.executedAt,
    title: [h("strong", null, name), ` ${verb} ${dateTimePhrase(status.endedAt ?? status.executedAt)} on ${host}`],
    error: taskError(status), lines: status.error?.includes("\n") && status.error.trimEnd().split("\n"),
    hint: isAbandoned ? "Nobody knows how it ended." : "",
    advice: [
      isAbandoned
        ? `Look on ${host} whether its command still runs, and what it has done.`
        : `Look on ${host} why its command failed.`,
      isAbandoned && `If it is done, record that: \`once resolve ${taskArgs} --succeeded\`.`,
      `To let it run again: \`once reset ${taskArgs}\`. To forget it: \`once delete ${taskArgs}\`.`,
    ].filter(Boolean),
  };
}

export const taskError = ({ error, exitCode }) => error ?? (exitCode ? `exit code ${exitCode}` : null);

// A longer error gets its own block of at most three lines.
const LONG_ERROR_CHARS = 100;
const ERROR_LINES_MAX = 4;

// A call's status is in its first line, whereas a command's traceback names the error at its end.
const excerpt = (lines, job) => (job?.api ? lines.slice(0, ERROR_LINES_MAX) : lines.slice(-ERROR_LINES_MAX));

export function alertRow({ key, title, error, lines, hint, advice, job, blockedJob, isRetried, dismissKey }, page) {
  const isOpen = page.advice.has(key);
  const errorClass = error?.length > LONG_ERROR_CHARS ? "error long" : "error";
  const head = typeof title === "string" ? h("strong", null, title) : title;
  return h("li", { key, class: isRetried ? "retried" : null, "data-trouble": key },
    h("div", { class: "what" },
      h("p", { class: "head" }, head),
      lines ? errorLines(excerpt(lines, job))
        : error && h("span", { key: "error", class: errorClass, title: error }, inlineCode(sentence(error)), " "),
      hint && h("span", { key: "hint", class: "soft" }, hint)),
    h("div", { class: "buttons" },
      job && [historyButton(job, "trouble", page), runButton(job, "trouble", page)],
      blockedJob && stopButton(blockedJob, "blocked", page),
      dismissKey && button("seen", "Dismiss", { "data-key": dismissKey, title: "Hide this failure in this browser" }),
      advice && button("advice", "What to do", { "data-key": key, "aria-expanded": String(isOpen) })),
    advice && isOpen && h("ol", { key: "advice", class: "wide advice" },
      advice.map((step) => h("li", null, inlineCode(step)))),
    blockedJob && actionFeedback(blockedJob, "blocked", page),
    job && actionFeedback(job, "trouble", page),
    job && history(job, "trouble", page));
}
