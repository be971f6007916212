// The members of the teams that the user administers.
import { html } from './vendor/lit-html.js';
import { command, facts, heading, section } from './format.js';
import { objectList } from './lists.js';

const COLUMNS = [
  { title: 'Name', cell: (one) => one.name },
  { title: 'Kind', cell: (one) => one.kind },
  { title: 'Role', cell: (one) => one.roles.join(', ') },
  { title: 'Team', cell: (one) => one.namespace },
];

/** @param {{namespace: string}[]} rows */
function commands(rows) {
  const teams = new Set(rows.map((row) => row.namespace));
  const team = teams.size === 1 ? rows[0].namespace : 'TEAM';
  const lines = {
    'Add or change': command(`muster team add ${team} USER --role editor`),
    Remove: command(`muster team remove ${team} USER`),
  };
  return [
    html`<p class="lead">For security, a browser session cannot change roles.</p>`,
    facts(lines, 'pairs'),
  ];
}

/** @param {{objects: any, seesMembers: boolean, user: {roles: string[]}}} view */
export function members({ objects, seesMembers, user }) {
  if (seesMembers) {
    return [
      objectList('Members', COLUMNS, objects),
      section('Commands', true, () => commands(objects.rows)),
    ];
  }
  return [
    heading('Members', 'Only the admins of a team can list its members.'),
    facts({ 'Your roles': user.roles.join(', ') }),
    html`<p class="empty">
      You administer no teams. A cluster admin creates one with <code>muster team create</code>.
    </p>`,
  ];
}
