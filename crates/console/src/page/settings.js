// @ts-check
// The configs of a topic or a broker, with the source of each value.

import { useAnswer } from './ask.js';
import { ChangeSetting } from './change.js';
import { Table, number } from './parts.js';
import { html } from './vendor/preact.js';

const SOURCES = {
  topic: 'set for the topic',
  broker: 'set for the broker',
  all_brokers: 'set for all brokers',
  config_file: 'static broker config',
};

const columns = [
  { title: 'Config', cell: (it) => it.name },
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
  return html`<h2>Configs</h2>
    ${error && html`<p class="quiet">${error}</p>`}
    ${answer &&
    html`<${Table} label="Configs" columns=${columns} rows=${answer.configs} empty="All configs have their default values." />
      <details class="change">
        <summary>Default configs (${number(answer.defaults.length)})</summary>
        <${Table} label="Default configs" columns=${columns} rows=${answer.defaults} />
      </details>`}
    ${alter && html`<${ChangeSetting} send=${send} />`}`;
}
