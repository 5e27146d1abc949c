// @ts-check
// Times in the browser's zone, in a format that every form and command reads.

/** Start of the last day of the year 9999. A later time can lack a four-digit year. */
const DATE_MS_MAX = Date.UTC(9999, 11, 31);

const minutesEast = (date) => -Math.round(date.getTimezoneOffset());

/** The browser's zone at a date: `+09:00` or `UTC`. */
export function zone(date = new Date()) {
  const east = minutesEast(date);
  if (east === 0) return 'UTC';
  return (east > 0 ? '+' : '-') + new Date(Math.abs(east) * 60_000).toISOString().slice(11, 16);
}

/** A timestamp as `2026-12-17 18:00:00.000 +09:00`. */
export function moment(ms) {
  if (typeof ms !== 'number' || ms < 0) return '–';
  if (ms >= DATE_MS_MAX) return `s@${ms}`;
  const date = new Date(ms);
  const local = new Date(ms + minutesEast(date) * 60_000).toISOString();
  return `${local.slice(0, 10)} ${local.slice(11, 23)} ${zone(date)}`;
}

/** Adds the browser's zone to a typed time that has none, because the broker would assume UTC. */
export function withZone(typed) {
  const text = typed.trim();
  const parts = /^(\d{4})-(\d+)-(\d+)(?:(?:T|\s+)((\d+):(\d+)[:.\d]*))?$/i.exec(text);
  if (!parts) return text;
  const [, year, month, day, time = '00:00', hour = 0, minute = 0] = parts;
  const date = new Date(Number(year), Number(month) - 1, Number(day), Number(hour), Number(minute));
  return Number.isNaN(date.getTime()) ? text : `${year}-${month}-${day} ${time} ${zone(date)}`;
}
