// @ts-check
// The page layout and the router.
//
// In a view, a list that can shrink needs an element around it. Otherwise this version of Preact
// can reorder the list's siblings.

import { useAnswer } from './ask.js';
import { ReadOnly } from './change.js';
import { Badge, Broker, Overview } from './cluster.js';
import { Group, Groups } from './groups.js';
import { Mirrors } from './mirrors.js';
import { Problem, address } from './parts.js';
import { html, render, useEffect, useRef, useState } from './vendor/preact.js';
import { Records } from './records.js';
import { Remote } from './remote.js';
import { Subject, Subjects } from './schemas.js';
import { Acls, Users } from './security.js';
import { Topic, Topics } from './topics.js';
import { Transactions } from './transactions.js';

/** `#/topics/orders?sort=name` as its parts. */
function routeOf(hash) {
  const [path, query = ''] = hash.replace(/^#\/?/, '').split(/\?(.*)/s);
  const part = (text) => {
    try {
      return decodeURIComponent(text);
    } catch {
      return text;
    }
  };
  return { path: path.split('/').filter(Boolean).map(part), query: Object.fromEntries(new URLSearchParams(query)) };
}

function viewOf({ path }) {
  const [kind, name, part] = path;
  if (kind === 'topics') return !name ? Topics : part === 'records' ? Records : Topic;
  if (kind === 'groups') return name ? Group : Groups;
  if (kind === 'schemas') return name ? Subject : Subjects;
  if (kind === 'transactions') return Transactions;
  if (kind === 'acls') return Acls;
  if (kind === 'users') return Users;
  if (kind === 'mirrors') return Mirrors;
  if (kind === 'remote') return Remote;
  if (kind === 'brokers' && name) return Broker;
  return Overview;
}

/** @type {[string, string[]][]} */
const MENU = [
  ['Overview', []],
  ['Topics', ['topics']],
  ['Groups', ['groups']],
  ['Schemas', ['schemas']],
  ['Transactions', ['transactions']],
  ['ACLs', ['acls']],
  ['Users', ['users']],
  ['Mirrors', ['mirrors']],
  ['Remote storage', ['remote']],
];

function Page() {
  const [route, setRoute] = useState(() => routeOf(location.hash));
  useEffect(() => {
    const change = () => setRoute(routeOf(location.hash));
    addEventListener('hashchange', change);
    return () => removeEventListener('hashchange', change);
  }, []);
  const known = useAnswer('cluster');
  const View = viewOf(route);
  const place = route.path.join('/');
  const shown = useRef(place);
  useEffect(() => {
    document.title = [route.path[1] || route.path[0], 'drave'].filter(Boolean).join(' – ');
    // Keyboard navigation continues in the new view.
    if (shown.current !== place) document.getElementById('content').focus();
    shown.current = place;
  }, [place]);
  const menu = MENU.map(([, path]) => path[0]).find((kind) => kind === route.path[0]);
  const { answer } = known;
  return html`
    <a class="skip" href="#content" onClick=${(event) => {
      event.preventDefault();
      document.getElementById('content').focus();
    }}>Skip to content</a>
    <header>
      <a class="name" href="#/">drave</a>
      <nav aria-label="Views">
        ${MENU.map(([title, path]) => html`<a href=${address(path)} aria-current=${path[0] === menu ? 'page' : null}>${title}</a>`)}
      </nav>
      ${answer && html`<${Badge} answer=${answer} />`}
      ${answer?.user && html`<span class="quiet user">${answer.user.replace(/^User:/, '')}</span>`}
    </header>
    <main id="content" tabindex="-1">
      ${answer?.allows.length === 0 && html`<${ReadOnly} broker=${answer.this_broker} />`}
      <${Problem} text=${known.error} />
      <${View} key=${place} route=${route} known=${known} />
    </main>
    ${answer && html`<footer class="quiet">Broker ${answer.this_broker}, ${answer.version}. Cluster ${answer.cluster.cluster_id}.</footer>`}
  `;
}

render(html`<${Page} />`, document.body);
