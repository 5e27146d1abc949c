// @ts-check
// The ACL list and the user list.

import { useAnswer } from './ask.js';
import { List, Sentence, address, paged } from './parts.js';
import { html } from './vendor/preact.js';

/** `DESCRIBE_CONFIGS` as `describe configs`. */
const words = (name) => name.toLowerCase().replaceAll('_', ' ');

const acls = [
  { title: 'Principal', sort: 'principal', kind: 'long', cell: (it) => it.principal },
  { title: 'Permission', sort: 'permission', cell: (it) => (it.permission === 'DENY' ? html`<b class="bad">deny</b>` : 'allow') },
  { title: 'Operation', sort: 'operation', cell: (it) => words(it.operation) },
  { title: 'Resource type', sort: 'resource_type', cell: (it) => words(it.resource_type) },
  { title: 'Resource name', sort: 'resource_name', kind: 'long', cell: (it) => it.resource_name },
  { title: 'Pattern type', sort: 'pattern_type', cell: (it) => words(it.pattern_type) },
  { title: 'Host', sort: 'host', cell: (it) => it.host },
];

const AUTHORIZER = {
  on: 'ACLs are enforced, except for superusers. A deny ACL takes precedence. Manage ACLs with `drave acl`.',
  audit: 'ACLs are not enforced: with `authorizer = "audit"`, denials are only logged.',
  off: 'Authorization is disabled on this broker, so every client has full access. Set `authorizer = "on"` to enforce ACLs.',
};

export function Acls({ route }) {
  const { answer, error } = useAnswer('acls', paged(route), 15);
  return html`<${List} title="ACLs" find="Principal or resource" route=${route} answer=${answer} error=${error}
    columns=${acls} rows=${answer?.acls} empty="No ACLs.">
    ${answer && html`<p class="quiet"><${Sentence} text=${AUTHORIZER[answer.authorizer]} /></p>`}
  <//>`;
}

const users = [
  { title: 'User', sort: 'name', kind: 'long', cell: (it) => it.name },
  { title: 'Mechanisms', cell: (it) => it.mechanisms.join(', ') },
  { title: 'ACLs', cell: (it) => html`<a href=${address(['acls'], { contains: `User:${it.name}` })}>Find ACLs</a>` },
];

export function Users({ route }) {
  const { answer, error } = useAnswer('users', paged(route), 15);
  return html`<${List} title="Users" find="Find a user" route=${route} answer=${answer} error=${error}
    columns=${users} rows=${answer?.users} empty="No users.">
    <p class="quiet">
      Users with SCRAM credentials. Principals from certificates or OAuth are not listed. Manage users with <code>drave user</code>.
    </p>
  <//>`;
}
