// Renders the rows for tasks, voters and leases.

import { h } from "./page_dom.js";
import { taskError } from "./page_trouble.js";
import { ago, exactTime, duration, elapsed } from "./page_words.js";

const STATE_CLASSES = { succeeded: "good", failed: "bad", abandoned: "bad", running: "wait" };

export function taskRow({ metadata: { name }, status }) {
  const { state, executor, executedAt, endedAt, pid, command, attempt } = status;
  const isRunning = state === "running";
  const runTime = endedAt && executedAt ? duration(Date.parse(endedAt) - Date.parse(executedAt)) : null;
  const detail = taskError(status) ?? command ?? "";
  const attemptSummary = [
    !isRunning && (endedAt ?? executedAt) && ago(endedAt ?? executedAt),
    runTime && `in ${runTime}`,
    executor && `on ${executor}`,
    pid && `process ${pid}`,
    attempt > 1 && `try ${attempt}`,
  ].filter(Boolean).join(", ");
  return h("li", { key: name, class: "row task", "data-task": name },
    h("div", { class: "name" },
      h("strong", { class: "line", title: name }, name),
      detail && h("span", { class: "soft line", title: detail }, detail)),
    h("div", { class: STATE_CLASSES[state] }, isRunning && executedAt ? `running for ${elapsed(executedAt)}` : state),
    h("div", { class: "soft", title: executedAt && exactTime(executedAt) }, attemptSummary));
}

export function voterRow(voter, status) {
  const roles = [voter.name === status.leader && "leads", voter.nodeId === status.nodeId && "shows this page"];
  return h("li", { key: voter.name, "data-voter": voter.name },
    h("strong", null, voter.name),
    h("span", { class: "address" }, voter.address),
    h("span", { class: voter.linked ? "good" : "bad" }, voter.linked ? "up" : "down"),
    h("span", { class: "soft" }, roles.filter(Boolean).join(", ")));
}

export const leaseRow = ({ name, holder, token }) => h("li", { key: name },
  h("strong", null, name), h("span", null, holder), h("span", { class: "soft" }, String(token)));
