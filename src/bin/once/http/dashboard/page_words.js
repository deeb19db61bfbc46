// Formats times, durations, counts and text for display.

import { h } from "./page_dom.js";

const SECOND = 1000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

// Countdowns use the voter's clock. Its Date header has a resolution of one second, so a small
// clock skew is ignored.
const SKEW_MIN = 2 * SECOND;
let skew = 0;
export function syncClock(date) {
  const difference = Date.parse(date) - Date.now();
  skew = Math.abs(difference) > SKEW_MIN ? difference : 0;
}
export const now = () => Date.now() + skew;

const format = (options) => new Intl.DateTimeFormat("en-GB", options);
const CLOCK = format({ hour: "2-digit", minute: "2-digit", timeZoneName: "short" });
const CLOCK_WITH_SECONDS = format({ hour: "2-digit", minute: "2-digit", second: "2-digit", timeZoneName: "short" });
const WEEKDAY = format({ weekday: "long" });
const DATE = format({ day: "numeric", month: "long" });
const DATE_WITH_YEAR = format({ day: "numeric", month: "long", year: "numeric" });

function day(timestamp) {
  const midnight = (time) => new Date(time).setHours(0, 0, 0, 0);
  const days = Math.round((midnight(timestamp) - midnight(now())) / DAY);
  const relativeDay = { [-1]: "yesterday", 0: "today", 1: "tomorrow" }[days];
  if (relativeDay) return relativeDay;
  if (Math.abs(days) < 7) return WEEKDAY.format(timestamp);
  return (Math.abs(days) < 300 ? DATE : DATE_WITH_YEAR).format(timestamp);
}

// "today 12:00 CET", in the browser's time zone.
export const dateTime = (time) => formatDateTime(time, " ", CLOCK);
// "on Friday at 12:00 CET", within a sentence.
export const dateTimePhrase = (time) => formatDateTime(time, " at ", CLOCK).replace(/^(?=[A-Z\d])/, "on ");
export const exactTime = (time) => formatDateTime(time, " ", CLOCK_WITH_SECONDS);
function formatDateTime(time, separator, clock) {
  const timestamp = Date.parse(time);
  return Number.isNaN(timestamp) ? "at an unknown time" : `${day(timestamp)}${separator}${clock.format(timestamp)}`;
}

// "since 14:52 CET"
export function since(time) {
  const timestamp = Date.parse(time);
  return `since ${day(timestamp) === "today" ? CLOCK.format(timestamp) : dateTime(time)}`;
}

export function duration(ms) {
  if (ms < SECOND) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 10 * SECOND) return `${Number((ms / SECOND).toFixed(1))} s`;
  if (ms < MINUTE) return `${Math.floor(ms / SECOND)} s`;
  if (ms < HOUR) return `${Math.floor(ms / MINUTE)} min`;
  return ms < DAY ? `${Math.floor(ms / HOUR)} h` : `${count(Math.floor(ms / DAY), "day")}`;
}

// Formats the time since `time`, in whole seconds at the finest.
export const elapsed = (time) => {
  const ms = Math.max(0, now() - Date.parse(time));
  return ms < MINUTE ? `${Math.floor(ms / SECOND)} s` : duration(ms);
};

export function countdown(time) {
  const ms = Date.parse(time) - now();
  if (ms <= 0) return ms > -MINUTE ? "now" : `due ${dateTime(time)}`;
  if (ms < MINUTE) return `in ${Math.ceil(ms / SECOND)} s`;
  return ms < HOUR ? `in ${Math.round(ms / MINUTE)} min` : dateTime(time);
}

export function ago(time) {
  const ms = now() - Date.parse(time);
  if (ms < MINUTE) return "just now";
  return ms < HOUR ? `${Math.floor(ms / MINUTE)} min ago` : dateTime(time);
}

const NUMBER = new Intl.NumberFormat("en-GB");
export const number = (value) => NUMBER.format(value);
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// Capitalizes and punctuates a sentence, unless its first word looks like a program name.
export const sentence = (text) => (/^[a-z]+ /.test(text) ? capitalize(text) : text) + (/[.!?]$/.test(text) ? "" : ".");

// Renders the parts in `backticks` as code.
export const inlineCode = (text) =>
  String(text).split("`").map((part, index) => (index % 2 ? code(part) : part));
export const code = (text) =>
  h("code", null, text.split(" ").map((word, index) => [index > 0 && " ", h("span", null, word)]));

// Quotes a word for a POSIX shell if necessary.
export const shellQuote = (word) => (/^[\w./:@%+=-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);
