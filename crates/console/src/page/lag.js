// @ts-check
// Consumer lag over the last 15 minutes.

import { useAnswer } from './ask.js';
import { Plot, Table, brief, groupLink, number, seconds } from './parts.js';
import { html } from './vendor/preact.js';

function LagPlots({ groups }) {
  const lines = groups.map(({ group, samples }) => ({ name: group, samples: new Map(samples.map((it) => [it.at_ms / 1000, it])) }));
  const times = [...new Set(lines.flatMap(({ samples }) => [...samples.keys()]))].sort((a, b) => a - b);
  if (times.length < 2) return null;
  const of = (field) => lines.map(({ name, samples }) => ({ name, values: times.map((time) => samples.get(time)?.[field] ?? null) }));
  return html`<div class="plots">
    <${Plot} title="Consumer lag (records)" times=${times} lines=${of('lag')} show=${brief} />
    <${Plot} title="Consumer lag (time)" times=${times} lines=${of('lag_seconds')} show=${seconds} />
  </div>`;
}

export function GroupLag({ name }) {
  const { answer } = useAnswer(`groups/${encodeURIComponent(name)}/lag`);
  return answer && html`<${LagPlots} groups=${answer.groups} />`;
}

/** By how many records it has grown in the last minute. */
function trend({ samples }) {
  const last = samples.at(-1);
  const before = samples.find((it) => it.at_ms >= last.at_ms - 60_000);
  const grown = last.lag - before.lag;
  if (grown === 0) return last.lag > 0 ? 'unchanged' : 'up to date';
  return grown > 0 ? html`<span class="degraded">up ${number(grown)}</span>` : `down ${number(-grown)}`;
}

const columns = [
  { title: 'Group', cell: groupLink },
  { title: 'Lag (records)', kind: 'number', cell: (it) => number(it.samples.at(-1).lag) },
  { title: 'Lag (time)', kind: 'number', cell: (it) => seconds(it.samples.at(-1).lag_seconds) },
  { title: 'Change (last minute)', cell: trend },
];

export function FurthestBehind() {
  const { answer } = useAnswer('lag');
  const groups = answer?.groups.filter((it) => it.samples.length > 0) ?? [];
  if (groups.length === 0) return null;
  // A group keeps its colour when another one overtakes it.
  const byName = [...groups].sort((a, b) => a.group.localeCompare(b.group));
  return html`<h2>Groups with the most lag</h2>
    <${LagPlots} groups=${byName} />
    <${Table} label="Groups with the most lag" columns=${columns} rows=${groups} />`;
}
