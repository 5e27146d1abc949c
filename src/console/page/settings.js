// @ts-check
// The settings of a topic or a broker, and where each comes from.

import { useAnswer } from './ask.js';
import { ChangeSetting } from './change.js';
import { Table, number } from './parts.js';
import { html } from './vendor/preact.js';

const SOURCES = {
  topic: 'set for the topic',
  broker: 'set for the broker',
  all_brokers: 'set for all brokers',
  config_file: "from the broker's start",
};

const columns = [
  { title: 'Setting', cell: (it) => it.name },
  { title: 'Value', cell: (it) => html`<code>${it.value}</code>` },
  { title: 'Source', cell: (it) => SOURCES[it.source] || it.source },
];

/** With `alter` they can be changed here. */
export function Settings({ path, alter }) {
  const { answer, error, again } = useAnswer(path, {}, 30);
  const send = async (configs) => {
    await alter(configs);
    again();
  };
  return html`<h2>Settings</h2>
    ${error && html`<p class="quiet">${error}</p>`}
    ${answer &&
    html`<${Table} label="Settings" columns=${columns} rows=${answer.configs} empty="All are at their defaults." />
      <details class="change">
        <summary>${number(answer.defaults.length)} at their defaults</summary>
        <${Table} label="Settings at their defaults" columns=${columns} rows=${answer.defaults} />
      </details>`}
    ${alter && html`<${ChangeSetting} send=${send} />`}`;
}
