// @ts-check
// The form that produces a record.

import { change, useAnswer } from './ask.js';
import { Change, Field, typed } from './change.js';
import { number } from './parts.js';
import { html } from './vendor/preact.js';

function header(line) {
  const at = line.indexOf('=');
  if (at < 1) throw new Error(`The header "${line}" must have the form NAME=VALUE.`);
  return [line.slice(0, at), line.slice(at + 1)];
}

/** Keeps a subject when the form is cleared, so that the next record has the same encoding. */
const keep = ({ target }) => (target.defaultValue = target.value);

export function NewRecord({ topic }) {
  const path = `topics/${encodeURIComponent(topic)}`;
  const { answer, error } = useAnswer(`${path}/subjects`, {}, 30);
  if (!answer && !error) return null;
  const subject = (part) => answer?.subjects.find((it) => it === `${topic}-${part}`) ?? '';
  const write = async ({ partition, key, value, headers, tombstone, key_subject, value_subject }) => {
    if (tombstone && (key === '' || value !== '')) throw new Error('A tombstone needs a key, and an empty Value field.');
    const record = {
      partition: typed(partition),
      key: key === '' ? null : key,
      value: tombstone ? null : value,
      headers: headers.split('\n').filter(Boolean).map(header),
    };
    const written = await change('POST', `${path}/records`, record, { key_subject, value_subject });
    return `Produced ${tombstone ? 'a tombstone ' : ''}to partition ${written.partition}, offset ${number(written.offset)}.`;
  };
  return html`<${Change} title="Produce a record" button="Produce" send=${write}>
    <div class="search line">
      <${Field} label="Key (optional)" name="key" />
      <${Field} label="Partition" name="partition" type="number" min="0" placeholder="by key" />
      <${Field} label="Key subject" name="key_subject" defaultValue=${subject('key')} onChange=${keep} placeholder="no schema" />
      <${Field} label="Value subject" name="value_subject" defaultValue=${subject('value')} onChange=${keep} placeholder="no schema" />
    </div>
    <label class="wide">Value<textarea name="value" rows="3"></textarea></label>
    <label class="wide">Headers (NAME=VALUE on each line)<textarea name="headers" rows="3"></textarea></label>
    <span class="quiet line">With a subject, enter JSON. The subject's latest schema encodes it.</span>
    <label class="check"><input type="checkbox" name="tombstone" />Tombstone (null value)</label>
  <//>`;
}
