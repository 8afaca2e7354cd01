// Numbers, sizes and times, for people.

export const NONE = "\u2013";

const whole = new Intl.NumberFormat("en");
const threeDigits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

const orNone = (format) => (value) => (value === null || value === undefined ? NONE : format(value));

export const count = orNone(whole.format);
export const shortCount = orNone(compact.format);
export const percent = orNone((ratio) => `${threeDigits.format(ratio * 100)}%`);
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
export const nodeNames = (ids) => ids.map((id) => `n${id}`).join(", ");

export const size = orNone((bytes) => {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; 1000 <= bytes && unit < units.length - 1; unit++) bytes /= 1024;
  return `${threeDigits.format(bytes)} ${units[unit]}`;
});

export const latency = orNone((us) => {
  if (us < 1000) return `${Math.round(us)} \u00b5s`;
  return us < 1e6 ? `${threeDigits.format(us / 1e3)} ms` : `${threeDigits.format(us / 1e6)} s`;
});

export const duration = orNone((ms) => {
  const s = Math.floor(ms / 1000);
  const pair = (large, largeUnit, small, smallUnit) =>
    `${Math.floor(large)} ${largeUnit}${1 <= small ? ` ${Math.floor(small)} ${smallUnit}` : ""}`;
  if (s < 1) return `${Math.max(0, Math.round(ms))} ms`;
  if (s < 60) return `${s} s`;
  if (s < 3600) return pair(s / 60, "min", s % 60, "s");
  return s < 86_400 ? pair(s / 3600, "h", (s / 60) % 60, "min") : pair(s / 86_400, "d", (s / 3600) % 24, "h");
});

export const timeLeft = (endMs) => (endMs <= Date.now() ? "expired" : duration(endMs - Date.now()));

export const clock = (unixMs) => new Date(unixMs).toLocaleTimeString("en-GB");

/** The local time, with the date unless that is today. */
export function moment(unixMs) {
  const date = new Date(unixMs);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? clock(unixMs) : `${date.toLocaleDateString("en-GB", { dateStyle: "medium" })} ${clock(unixMs)}`;
}
