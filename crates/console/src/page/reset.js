// @ts-check
// The form that resets a group's offsets. It previews the offsets, and then commits exactly those.

import { change } from './ask.js';
import { Change, Field } from './change.js';
import { Problem, Table, counted, number } from './parts.js';
import { withZone } from './time.js';
import { html, useRef, useState } from './vendor/preact.js';

const skipped = (it) => Math.max(0, it.after - (it.before ?? it.after));
const repeated = (it) => Math.max(0, (it.before ?? it.after) - it.after);

function effect(it) {
  if (it.before === null) return 'new offset';
  if (skipped(it)) return html`<b class="bad">skips ${number(skipped(it))}</b>`;
  return repeated(it) ? `repeats ${number(repeated(it))}` : 'none';
}

const columns = [
  { title: 'Partition', cell: (it) => `${it.topic}-${it.partition}` },
  { title: 'Before', kind: 'number', cell: (it) => number(it.before) },
  { title: 'After', kind: 'number', cell: (it) => number(it.after) },
  { title: 'Effect', cell: effect },
];

function summary(offsets) {
  const total = (count) => counted(offsets.reduce((sum, it) => sum + count(it), 0), 'record');
  const added = offsets.filter((it) => it.before === null).length;
  const uncounted = added ? ` These counts omit ${counted(added, 'partition')} without a previous offset.` : '';
  return `The group skips ${total(skipped)} and repeats ${total(repeated)}.${uncounted}`;
}

export function Reset({ name, again }) {
  const path = `groups/${encodeURIComponent(name)}/offsets`;
  const [plan, setPlan] = useState(null);
  // An edit also invalidates a preview that is still loading.
  const edits = useRef(0);
  const discard = () => {
    edits.current += 1;
    setPlan(null);
  };
  const preview = async (fields) => {
    discard();
    const [to, edit] = [withZone(fields.to), edits.current];
    const planned = await change('POST', path, { to, topic: fields.topic.trim() || undefined, dry_run: true });
    if (edit === edits.current) setPlan({ ...planned, to });
  };
  const commit = async () => {
    const offsets = Object.create(null);
    for (const it of plan.offsets) (offsets[it.topic] ??= {})[it.partition] = it.after;
    const now = await change('POST', path, { offsets, dry_run: true });
    if (JSON.stringify(now.offsets) !== JSON.stringify(plan.offsets)) {
      discard();
      throw new Error('Nothing was reset, because the offsets have changed since the preview. Preview the reset again.');
    }
    const done = await change('POST', path, { offsets });
    discard();
    again();
    return [`Reset the offsets of ${counted(done.offsets.length, 'partition')}.`, summary(done.offsets), ...done.warnings].join(' ');
  };
  const shown = plan && html`<div class="line">
    <p aria-live="polite">Preview of a reset to <b>${plan.to}</b>. ${summary(plan.offsets)}</p>
    ${plan.warnings.map((text) => html`<${Problem} text=${text} />`)}
    <${Table} label="Preview of the reset" columns=${columns} rows=${plan.offsets} />
    <p><button class="danger" name="confirmed" value="true">Reset ${counted(plan.offsets.length, 'partition')}</button></p>
  </div>`;
  return html`<${Change} title="Reset offsets" button="Preview" after=${shown} send=${(it) => (it.confirmed ? commit() : preview(it))}>
    <${Field} label="To (beginning, end, offset or time)" name="to" required placeholder="2026-12-17 18:00 UTC" onInput=${discard} />
    <${Field} label="Topic, or TOPIC:0,2" name="topic" placeholder="all" onInput=${discard} />
  <//>`;
}
