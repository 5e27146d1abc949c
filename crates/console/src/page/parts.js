// @ts-check
// Shared components: number formats, links, tables and charts.

import { moment, zone } from './time.js';
import { html, useEffect, useRef, useState } from './vendor/preact.js';

const count = new Intl.NumberFormat('en');

export const number = (value) => (value === null || value === undefined ? '–' : count.format(value));

const short = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });

/** A number for an axis: `1.2M`. */
export const brief = (value) => short.format(value);

/** A figure that the broker may be unable to report, or that the user may not see. */
export const figure = (value, show = number) =>
  value === null || value === undefined ? html`<span class="quiet">unknown</span>` : show(value);

/** A number with its noun: `1 topic`, `2 topics`. */
export const counted = (value, noun) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`;

export function bytes(value) {
  if (value === null || value === undefined) return '–';
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${value.toFixed(unit && value < 100 ? 1 : 0)} ${units[unit]}`;
}

/** Bytes a second, in units that make round numbers on an axis. */
export function rate(value) {
  const units = ['B/s', 'kB/s', 'MB/s', 'GB/s'];
  let unit = 0;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit += 1;
  }
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${units[unit]}`;
}

export function seconds(value) {
  if (value === null || value === undefined) return '–';
  if (value < 120) return `${value.toFixed(value && value < 10 ? 1 : 0)} s`;
  if (value < 7200) return `${Math.round(value / 60)} min`;
  return value < 172800 ? `${Math.round(value / 3600)} h` : `${Math.round(value / 86400)} days`;
}

/** The address of a view. Names of topics and groups may have any letter. */
export function address(path, query = {}) {
  const kept = Object.entries(query).filter(([, value]) => value !== undefined && value !== '' && value !== false);
  const text = new URLSearchParams(kept.map(([name, value]) => [name, String(value)])).toString();
  return `#/${path.map(encodeURIComponent).join('/')}${text && '?'}${text}`;
}

/** What a broker says, with its commands as code. */
export const Sentence = ({ text }) => text.split('`').map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

export const Problem = ({ text }) => text && html`<p class="problem" role="alert">${text}</p>`;

/**
 * A table. A column has a `title`, the `cell` of a row, and perhaps the field by which the broker sorts.
 */
export function Table({ label, columns, rows, route, empty = 'None.' }) {
  const sorted = route?.query.sort;
  const descending = route?.query.descending === 'true';
  const sortBy = ({ sort }) => {
    const query = { ...route.query, sort, descending: sorted === sort && !descending, page: '' };
    return address(route.path, query);
  };
  const order = (column) => (sorted !== column.sort ? 'none' : descending ? 'descending' : 'ascending');
  const head = (column) => html`<th scope="col" class=${column.kind} aria-sort=${column.sort && order(column)}>
    ${column.sort && route ? html`<a href=${sortBy(column)}>${column.title}</a>` : column.title}
  </th>`;
  return html`<div class="scroll" tabindex="0" role="region" aria-label=${label}>
    <table>
      <thead>
        <tr>
          ${columns.map(head)}
        </tr>
      </thead>
      <tbody>
        ${rows.map(
          (row) => html`<tr>
            ${columns.map((column) => html`<td class=${column.kind}>${column.kind ? column.cell(row) : html`<div>${column.cell(row)}</div>`}</td>`)}
          </tr>`,
        )}
      </tbody>
    </table>
    ${rows.length === 0 && html`<p class="quiet">${empty}</p>`}
  </div>`;
}

/** Finds lines by a part of their name, a little after the last key. */
export function Finder({ route, label }) {
  const timer = useRef(0);
  const find = (event) => {
    const contains = event.target.value;
    clearTimeout(timer.current);
    timer.current = setTimeout(() => {
      location.replace(address(route.path, { ...route.query, contains, page: '' }));
    }, 200);
  };
  return html`<input type="search" placeholder=${label} aria-label=${label}
    defaultValue=${route.query.contains || ''} onInput=${find} />`;
}

/** Lines of a list that are shown at a time. */
const PAGE = 100;

/** What the broker is asked for the part of a list that an address names. */
export const paged = ({ query: { contains, sort, descending, page } }) => ({ contains, sort, descending, page, per_page: PAGE });

export function Pages({ route, found }) {
  const page = Number(route.query.page || 0);
  const last = Math.max(0, Math.ceil(found / PAGE) - 1);
  if (last === 0) return null;
  const to = (at) => address(route.path, { ...route.query, page: at || '' });
  return html`<nav class="pages" aria-label="Pages">
    ${page > 0 && html`<a href=${to(page - 1)} rel="prev">Previous</a>`}
    <span>${page + 1} of ${number(last + 1)}</span>
    ${page < last && html`<a href=${to(page + 1)} rel="next">Next</a>`}
  </nav>`;
}

/** A view of one searchable, paginated list. The children are shown above the table. */
export const List = ({ title, find, route, answer, error, columns, rows, empty, children }) => html`
  <div class="head">
    <h1>${title}</h1>
    <${Finder} route=${route} label=${find} />
    ${answer && html`<span class="quiet">${number(answer.found)} of ${number(answer.all)}</span>`}
  </div>
  ${children}
  <${Problem} text=${error || answer?.lacks} />
  ${answer &&
  html`<${Table} label=${title} columns=${columns} rows=${rows} route=${route} empty=${answer.all ? 'No matches.' : empty} />
    <${Pages} route=${route} found=${answer.found} />`}
`;

const style = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

/** Whether the system is dark, as it changes. */
function useDark() {
  const query = matchMedia('(prefers-color-scheme: dark)');
  const [dark, setDark] = useState(query.matches);
  useEffect(() => {
    const change = () => setDark(query.matches);
    query.addEventListener('change', change);
    return () => query.removeEventListener('change', change);
  }, []);
  return dark;
}

/** Seconds are told where there is little to see yet. */
const clock = (_, times) => {
  const end = times.length > 1 && times[1] - times[0] < 60 ? 19 : 16;
  return times.map((at) => moment(at * 1000).slice(11, end));
};

const alone = (plot, line) => {
  const values = plot.data[line];
  const has = (at) => values[at] !== null && values[at] !== undefined;
  return [...values.keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1));
};

/**
 * Curves: each of `lines` has a name and its values at `times`, in seconds since 1970.
 */
export function Plot({ title, times, lines, show }) {
  const place = useRef(null);
  const dark = useDark();
  const names = lines.map((line) => line.name).join();
  const data = [times, ...lines.map((line) => line.values)];
  const plot = useRef(null);
  useEffect(() => {
    const axis = { stroke: style('--quiet'), grid: { stroke: style('--line'), width: 1 }, ticks: { show: false } };
    // Without a pointer on the plot, the legend has the newest values.
    const value = (self, pointed, line, at) => {
      const it = at === null || at === undefined ? self.data?.[line]?.at(-1) : pointed;
      return it === null || it === undefined ? '–' : show(it);
    };
    const series = lines.map((line, at) => ({
      label: line.name,
      stroke: style(`--curve-${at % 6}`),
      width: 1.5,
      // A value between two gaps makes no line.
      points: { show: false, size: 4, filter: alone },
      value,
    }));
    const width = () => Math.max(200, place.current.clientWidth);
    const { uPlot } = /** @type {any} */ (window);
    plot.current = new uPlot(
      {
        width: width(),
        height: 130,
        padding: [8, 28, 0, 0],
        cursor: { y: false, sync: { key: 'brokers' } },
        scales: { y: { range: (_, low, high) => [0, high > 0 ? high * 1.1 : 1] } },
        axes: [
          { ...axis, size: 24, space: 70, values: clock },
          { ...axis, size: 64, space: 32, values: (_, all) => all.map(show) },
        ],
        series: [{ label: `Time (${zone()})`, value: (_, at) => (at ? moment(at * 1000).slice(11, 19) : 'latest') }, ...series],
      },
      data,
      place.current,
    );
    // The next frame is soon enough, and never asks for another one by itself.
    const resized = new ResizeObserver(() =>
      requestAnimationFrame(() => {
        if (plot.current && plot.current.width !== width()) plot.current.setSize({ width: width(), height: 130 });
      }),
    );
    resized.observe(place.current);
    return () => {
      resized.disconnect();
      plot.current.destroy();
      plot.current = null;
    };
  }, [names, dark]);
  useEffect(() => plot.current?.setData(data), [times.at(-1), names]);
  const last = lines.map((line) => `${line.name} ${show(line.values.at(-1) ?? 0)}`).join(', ');
  return html`<figure>
    <figcaption>${title}</figcaption>
    <div ref=${place} role="img" aria-label=${`${title}: ${last}`}></div>
  </figure>`;
}

/** Highlights a count that should be 0. */
export const flag = (value) => (value > 0 ? html`<b class="bad">${number(value)}</b>` : number(value));

/** A link to a group, with a mark if the group is paused. */
export const groupLink = (it) => html`<a href=${address(['groups', it.group])}>${it.group}</a>
  ${it.paused && html`${' '}<span class="outcome">paused</span>`}`;

const accountColumns = [
  { title: 'Topic', cell: (it) => it.topic ?? '*' },
  { title: 'Group', cell: (it) => it.group ?? '–' },
  { title: 'Lost', kind: 'number', cell: (it) => flag(it.lost) },
  { title: 'Repeated', kind: 'number', cell: (it) => number(it.repeated) },
  { title: 'Unknown', cell: (it) => (it.unknown ? html`<b class="bad">yes</b>` : 'no') },
  { title: 'Cause', cell: (it) => it.cause },
];

// The records that a restore or a cutover loses or repeats.
export function Account({ label, rows }) {
  return html`<h2>${label}</h2>
    ${rows.some((it) => it.unknown) && html`<p class="problem">Some counts are unknown, so more records can be affected.</p>`}
    <${Table} label=${label} columns=${accountColumns} rows=${rows} empty="No records are lost or repeated." />`;
}
