// What is wrong, why, and what to do about it.

import { h } from "./dom.js";
import { button, history, historyButton, nameOf, recent, runButton, said } from "./jobs.js";
import { capital, coded, count, now, quoted, sentence, soon, whenAt } from "./format.js";

// Above this the summary does not tell how each is in trouble.
const KINDS_MAX = 4;

// The states of jobs in trouble, as the summary names them.
const STATES = ["STUCK", "FAILED", "MISSED", "ABANDONED", "RETRYING", "UNREPORTED"];

// Failures that somebody has put aside in this browser. The next failure of a job has another key.
const SEEN = "once-seen";
const SEEN_MAX = 1000;
const seen = () => JSON.parse(localStorage.getItem(SEEN) ?? "[]");
export const putAside = (key) =>
  localStorage.setItem(SEEN, JSON.stringify([...seen(), key].slice(-SEEN_MAX)));

// `shown` has an entry for each trouble that the voter tells of, and `kinds` counts all of them.
export function troubles({ status, jobs, tasks, namespace }) {
  const cluster = status ? ofCluster(status) : [];
  const stuck = jobs?.stuck ?? [];
  const runs = [
    ...(jobs?.failing ?? []).map(ofJob).sort((one, other) => one.isRetried - other.isRetried),
    ...(jobs?.unreported ?? []).map(ofNotification),
    ...(tasks?.failed ?? []).map((task) => ofTask(task, namespace)),
  ].map((one) => ({ ...one, seenAs: one.since && `${namespace} ${one.key} ${one.since}` }));
  const aside = new Set(seen());
  const [old, open] = [true, false].map((is) => runs.filter((one) => aside.has(one.seenAs) === is));
  const kind = (noun, state, all = 0) => {
    const put = old.filter((one) => one.noun === noun && one.state === state.toLowerCase()).length;
    return { noun, state: state.toLowerCase(), many: all - put };
  };
  const kinds = [
    ...cluster.filter(({ noun }) => !noun).map(({ state }) => ({ noun: "", state, many: 1 })),
    { noun: "voter", state: "down", many: cluster.filter(({ noun }) => noun === "voter").length },
    ...STATES.map((state) => kind("job", state, jobs?.trouble[state])),
    ...["failed", "abandoned"].map((state) => kind("task", state, tasks?.trouble[state])),
  ].filter(({ many }) => many > 0);
  const sum = (list) => list.reduce((all, { many }) => all + many, 0);
  // Jobs that wait for the same thing are one trouble.
  const joined = sum(stuck.map((note) => ({ many: note.count - 1 })));
  return { kinds, total: sum(kinds) - joined, shown: [...cluster, ...stuck.map(ofNote), ...open] };
}

export function summary(kinds) {
  const words = ({ noun, state, many }) => (noun ? `${count(many, noun)} ${state}` : state);
  const isShort = kinds.length <= KINDS_MAX;
  // A job can be stuck and have failed, too: so the numbers are not added.
  const nouns = new Set(kinds.map(({ noun }) => noun).filter(Boolean));
  const shown = isShort ? kinds.map(words)
    : [...kinds.filter(({ noun }) => !noun).map(words), ...[...nouns].map((noun) => `${noun}s in trouble`)];
  return capital(shown.join(", "));
}

export const hasMajority = (status) => status.isConnected ?? true;

function ofCluster(status) {
  const { voters, failure } = status;
  const down = voters.filter((voter) => !voter.linked);
  const majority = Math.floor(voters.length / 2) + 1;
  const spare = voters.length - down.length - majority;
  const hasQuorum = hasMajority(status);
  const found = [];
  if (failure) {
    const title = "This voter has failed";
    found.push({ key: "failure", noun: "", state: title.toLowerCase(), title, error: failure });
  }
  if (!hasQuorum) {
    const [state, title] = spare < 0
      ? ["no majority", "No majority of the voters is up"]
      : ["no leader", "No voter leads now"];
    const hint = spare < 0
      ? `Nothing is written, and no job starts, until ${majority} of ${count(voters.length, "voter")} are up.`
      : "Nothing is written, and no job starts, until the voters have elected a leader.";
    found.push({ key: "majority", noun: "", state, title, hint });
  }
  const hint = !hasQuorum ? null
    : spare > 0 ? `Writes still work, also if ${spare} more ${spare > 1 ? "go" : "goes"} down.`
    : "Writes still work. One more loss stops them.";
  return found.concat(down.map((voter) => ({
    key: `voter ${voter.name}`, noun: "voter", state: "down",
    title: [h("strong", null, `Voter ${voter.name}`), " is down"],
    error: voter.error, hint, advice: [
      `Look whether \`once serve --voter ${quoted(voter.name)}\` runs on its machine, and what its log says.`,
      `If it runs, look whether the other voters reach ${voter.address}.`,
      "If its disk is lost, start it with an empty data directory. " +
        `Then run \`once members replace ${quoted(voter.name)}\`.`,
    ],
  })));
}

const ofNote = ({ note, count: many, job }) => ({
  key: `note ${note}`, error: note,
  title: many > 1
    ? [h("strong", null, count(many, "job")), " do not run"]
    : [h("strong", null, nameOf(job)), " does not run"],
});

const HOW = {
  FAILED: ["failed", "failed"],
  MISSED: ["missed", "was missed"],
  ABANDONED: ["abandoned", "was abandoned"],
  RETRYING: ["retrying", "failed"],
};

// The last run that has ended or failed counts: while a job runs again, its trouble stays.
function ofJob(job) {
  const ended = recent(job).filter((run) => run.status !== "RUNNING" || run.retryCount > 0).at(-1);
  const isRetried = ["RETRYING", "RUNNING"].includes(ended?.status);
  const [state, verb] = HOW[isRetried ? "RETRYING" : ended.status];
  const again = isRetried ? " and is tried again" : job.failures > 1 ? `, ${job.failures} times in a row` : "";
  return {
    key: `job ${job.id}`, noun: "job", state, job, isRetried, error: ended.error,
    since: !isRetried && ended.executionTime,
    title: [h("strong", null, nameOf(job)), ` ${verb} ${whenAt(ended.executionTime)}${again}`],
    hint: [why(job, ended), !isRetried && after(job)].filter(Boolean).join(" "),
  };
}

const ofNotification = (job) => ({
  key: `notification ${job.id}`, noun: "job", state: "unreported", error: job.notificationError,
  since: `${job.last?.executionTime} ${job.notificationError}`,
  title: ["A failure of ", h("strong", null, nameOf(job)), " was not reported"],
  hint: "Check its webhook or command.",
});

function why(job, { status, retryCount }) {
  const isOnce = job.type === "AT_MOST_ONCE";
  if (status === "MISSED") return ""; // the error says why
  if (status === "ABANDONED") {
    return "Its worker stopped: nobody knows how it ended. It runs at most once, so it was not started again.";
  }
  if (status === "FAILED" && isOnce) return "It runs at most once, so it was not retried.";
  const soFar = status === "FAILED" ? "" : " so far";
  return retryCount > 0 ? `It was retried ${count(retryCount, "time")}${soFar}.` : "";
}

function after(job) {
  if (job.state === "PAUSED") return "It is paused.";
  if (!job.next) return "It will not run again by itself.";
  // The countdown is with the job.
  return Date.parse(job.next.at) - now() > 60_000 ? `Next run: ${soon(job.next.at)}.` : "";
}

function ofTask({ metadata: { name }, status }, namespace) {
  const host = status.executor ?? "its machine";
  const of = `${quoted(name)}${namespace === "default" ? "" : ` --namespace ${quoted(namespace)}`}`;
  const isAbandoned = status.state === "abandoned";
  const how = isAbandoned ? "was abandoned" : "failed";
  return {
    key: `task ${name}`, noun: "task", state: status.state, since: status.endedAt ?? status.executedAt,
    title: [h("strong", null, name), ` ${how} ${whenAt(status.endedAt ?? status.executedAt)} on ${host}`],
    error: taskError(status),
    hint: isAbandoned ? "Nobody knows how it ended." : "",
    advice: [
      isAbandoned
        ? `Look on ${host} whether its command still runs, and what it has done.`
        : `Look on ${host} why its command failed.`,
      isAbandoned && `If it is done, record that: \`once resolve ${of} --succeeded\`.`,
      `To let it run again: \`once reset ${of}\`. To forget it: \`once delete ${of}\`.`,
    ].filter(Boolean),
  };
}

export const taskError = ({ error, exitCode }) => error ?? (exitCode ? `exit code ${exitCode}` : null);

// A longer text has lines of its own, and not more than three.
const LONG = 100;

export function troubleRow({ key, title, error, hint, advice, job, isRetried, seenAs }, page) {
  const isOpen = page.advice.has(key);
  const how = error?.length > LONG ? "error long" : "error";
  const head = typeof title === "string" ? h("strong", null, title) : title;
  return h("li", { key, class: isRetried ? "retried" : null, "data-trouble": key },
    h("div", { class: "what" },
      h("p", { class: "head" }, head),
      error && h("span", { key: "error", class: how, title: error }, coded(sentence(error)), " "),
      hint && h("span", { key: "hint", class: "soft" }, hint)),
    h("div", { class: "buttons" },
      job && [historyButton(job, "trouble", page), runButton(job, "trouble", page)],
      seenAs && button("seen", "Dismiss", { "data-key": seenAs, title: "Hide this failure in this browser" }),
      advice && button("advice", "What to do", { "data-key": key, "aria-expanded": String(isOpen) })),
    advice && isOpen && h("ol", { key: "advice", class: "wide advice" },
      advice.map((step) => h("li", null, coded(step)))),
    job && said(job, "trouble", page),
    job && history(job, "trouble", page));
}
