// Times, lengths and counts in words.

import { h } from "./dom.js";

const SECOND = 1000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

// A countdown needs the clock of the voter. Its answers tell the time to the second.
const SKEW_MIN = 2 * SECOND;
let skew = 0;
export function setClock(date) {
  const difference = Date.parse(date) - Date.now();
  skew = Math.abs(difference) > SKEW_MIN ? difference : 0;
}
export const now = () => Date.now() + skew;

const format = (options) => new Intl.DateTimeFormat("en-GB", options);
const CLOCK = format({ hour: "2-digit", minute: "2-digit", timeZoneName: "short" });
const CLOCK_S = format({ hour: "2-digit", minute: "2-digit", second: "2-digit", timeZoneName: "short" });
const WEEKDAY = format({ weekday: "long" });
const DATE = format({ day: "numeric", month: "long" });
const DATE_OF_YEAR = format({ day: "numeric", month: "long", year: "numeric" });

function day(at) {
  const midnight = (time) => new Date(time).setHours(0, 0, 0, 0);
  const days = Math.round((midnight(at) - midnight(now())) / DAY);
  const near = { [-1]: "yesterday", 0: "today", 1: "tomorrow" }[days];
  if (near) return near;
  if (Math.abs(days) < 7) return WEEKDAY.format(at);
  return (Math.abs(days) < 300 ? DATE : DATE_OF_YEAR).format(at);
}

// "today 12:00 CET", by the clock of the reader.
export const when = (time) => dated(time, " ", CLOCK);
// "on Friday at 12:00 CET", within a sentence.
export const whenAt = (time) => dated(time, " at ", CLOCK).replace(/^(?=[A-Z\d])/, "on ");
export const exactly = (time) => dated(time, " ", CLOCK_S);
function dated(time, between, clock) {
  const at = Date.parse(time);
  return Number.isNaN(at) ? "at an unknown time" : `${day(at)}${between}${clock.format(at)}`;
}

// "since 14:52 CET"
export function since(time) {
  const at = Date.parse(time);
  return `since ${day(at) === "today" ? CLOCK.format(at) : when(time)}`;
}

export function long(ms) {
  if (ms < SECOND) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 10 * SECOND) return `${Number((ms / SECOND).toFixed(1))} s`;
  if (ms < MINUTE) return `${Math.floor(ms / SECOND)} s`;
  if (ms < HOUR) return `${Math.floor(ms / MINUTE)} min`;
  return ms < DAY ? `${Math.floor(ms / HOUR)} h` : `${count(Math.floor(ms / DAY), "day")}`;
}

// How long something has gone on, in whole seconds.
export const sofar = (time) => {
  const ms = Math.max(0, now() - Date.parse(time));
  return ms < MINUTE ? `${Math.floor(ms / SECOND)} s` : long(ms);
};

export function soon(time) {
  const ms = Date.parse(time) - now();
  if (ms <= 0) return ms > -MINUTE ? "now" : `due ${when(time)}`;
  if (ms < MINUTE) return `in ${Math.ceil(ms / SECOND)} s`;
  return ms < HOUR ? `in ${Math.round(ms / MINUTE)} min` : when(time);
}

export function ago(time) {
  const ms = now() - Date.parse(time);
  if (ms < MINUTE) return "just now";
  return ms < HOUR ? `${Math.floor(ms / MINUTE)} min ago` : when(time);
}

const NUMBER = new Intl.NumberFormat("en-GB");
export const number = (value) => NUMBER.format(value);
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// A text as a sentence of its own. The name of a program keeps its letters.
export const sentence = (text) => (/^[a-z]+ /.test(text) ? capital(text) : text) + (/[.!?]$/.test(text) ? "" : ".");

// What stands in `backticks` is a command or a name.
export const coded = (text) =>
  String(text).split("`").map((part, index) => (index % 2 ? code(part) : part));
export const code = (text) =>
  h("code", null, text.split(" ").map((word, index) => [index > 0 && " ", h("span", null, word)]));

// For a shell.
export const quoted = (word) => (/^[\w./:@%+=-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);
