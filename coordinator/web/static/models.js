// Models and data sets: their lists, and the page of one with its versions and what made each.
import { html } from './vendor/lit-html.js';
import { fileSection } from './files.js';
import { age, command, count, facts, figure, fileSize, heading, section } from './format.js';
import { flow, lineageOf } from './lineage.js';
import { CREATED_COLUMN, NAME_COLUMN, NAMESPACE_COLUMN, USER_COLUMN, objectList } from './lists.js';
import { resultTable } from './result-table.js';
import { pageOf, withOptions } from './route.js';

/** @typedef {Record<string, any>} Version */

const INPUT_KINDS = { code: 'Code', image: 'Image', volume: 'Volume', artifact: 'Artifact' };
const COPY_STATES = { Complete: '', Copying: ' (copying)', Failed: ' (failed)' };

/** @param {string[]} texts */
const chips = (texts) =>
  texts.length ? texts.map((text) => html`<span class="chip">${text}</span> `) : null;

/** @param {string} text */
const problem = (text) => html` <span class="phase dotted Failed">${text}</span>`;

const MODEL_COLUMNS = [
  NAME_COLUMN,
  NAMESPACE_COLUMN,
  {
    title: 'Versions',
    cell: ({ versions, missing }) => [versions, missing ? problem(`${missing} missing`) : null],
    look: 'number',
  },
  {
    title: 'Aliases',
    cell: (one) => chips(Object.entries(one.aliases ?? {}).map((alias) => alias.join(' → '))),
  },
  { title: 'Latest', cell: ({ latest }) => latest?.number, look: 'number' },
  {
    title: 'Added',
    cell: ({ latest }) => latest && CREATED_COLUMN.cell(latest),
    look: 'number wide',
  },
  { title: 'Size', cell: ({ latest }) => latest && fileSize(latest.bytes), look: 'number wide' },
  {
    title: 'Description or source',
    cell: ({ detail, latest }) => detail ?? (latest?.description || latest?.source),
    look: 'long wide',
  },
];

/** @param {{objects: any}} view */
export const models = ({ objects }) =>
  objectList(
    'Models',
    MODEL_COLUMNS,
    objects,
    'No models yet. Add one with `muster model add NAME SOURCE`.',
  );

/** @param {{objects: any}} view */
export const datasets = ({ objects }) =>
  objectList(
    'Data sets',
    MODEL_COLUMNS,
    objects,
    'No data sets yet. Add one with `muster data add NAME SOURCE`.',
  );

/**
 * @param {Version} version
 * @param {boolean} isModel
 */
function storage({ copies, missing }, isModel) {
  const nodes = (copies ?? []).map(
    ({ node, state, message }) => `${node}${COPY_STATES[state]}${message ? `: ${message}` : ''}`,
  );
  if (!isModel || missing) return nodes.join(', ') || 'No node has reported a copy';
  return nodes.length ? `The coordinator and ${nodes.join(', ')}` : 'The coordinator only';
}

/** @param {Version} version */
function inputCards({ origin, run }) {
  const cards = [];
  if (origin.commit) {
    const note = origin.dirty ? 'with uncommitted changes' : null;
    cards.push({ kind: 'Commit', name: origin.commit.slice(0, 12), note });
  }
  for (const [input, value] of Object.entries(origin.inputs ?? {})) {
    const [prefix, name] = input.split(/:(.*)/s);
    if (!Object.hasOwn(INPUT_KINDS, prefix)) continue;
    const to = prefix === 'artifact' && run ? artifactLineage(run, origin) : undefined;
    cards.push({ kind: INPUT_KINDS[prefix], name: name ?? value, note: name && value, to });
  }
  return cards;
}

/**
 * @param {import('./lineage.js').Reference} run
 * @param {{source: string}} origin
 */
const artifactLineage = (run, { source }) => `${lineageOf(run)}?${new URLSearchParams({ source })}`;

/** @param {Version} version */
function makerCards({ origin, job, run }) {
  const card = (kind, maker, found) => ({
    kind,
    name: maker.name,
    to: found && pageOf(found),
    note: found ? origin.checkpoint : 'deleted, or hidden from you',
  });
  const cards = [];
  if (origin.run) cards.push(card('Pipeline run', origin.run, run));
  if (origin.job) cards.push(card(origin.run ? 'Step' : 'Job', origin.job, job));
  return cards.length ? cards : [{ kind: 'Uploaded from', name: origin.source }];
}

/**
 * @param {string} namespace
 * @param {string} name
 * @param {Version} version
 * @param {boolean} isModel
 */
function versionDetails(namespace, name, version, isModel) {
  const { origin, services, run } = version;
  const own = {
    kind: isModel ? 'Model version' : 'Data set version',
    name,
    note: chips(version.aliases),
    isCurrent: true,
  };
  const serviceCard = (one) => ({ kind: 'Service', name: one.name, to: pageOf(one) });
  // A job may have written its files at any step.
  const label = origin.checkpoint || origin.run ? '' : ' (reported)';
  const metrics = Object.entries(origin.metrics ?? {}).map(([metric, { value, step }]) => [
    `${metric}${label}`,
    [figure(value), step === undefined ? null : html` <small>at step ${step}</small>`],
  ]);
  const inputs = Object.entries(origin.inputs ?? {});
  const parameters = inputs
    .filter(([input]) => input.startsWith('parameter:'))
    .map(([input, value]) => [input.replace(':', ' '), value]);
  const record = {
    Description: version.description,
    Added: `${age(version.created)} ago${version.user ? ` by ${version.user}` : ''}`,
    Files: `${count(version.files, 'file')}, ${fileSize(version.bytes)}`,
    Missing: version.missing
      ? 'The coordinator lacks these files. If no node has them, add the same files again.'
      : null,
    Source: run
      ? html`<a href=${artifactLineage(run, origin)}>${origin.source}</a>`
      : origin.source,
    Command: command(origin.inputs?.command),
    Packages: origin.inputs?.packages,
    ...Object.fromEntries(parameters),
    'Stored on': storage(version, isModel),
    Digest: command(version.digest),
    Serve: isModel && command(`muster serve -n ${namespace} ${name}`),
    Mount: !isModel && command(`muster run -n ${namespace} --volume ${name}:/data -- COMMAND`),
  };
  return [
    facts(Object.fromEntries(metrics)),
    flow([
      { title: 'Inputs', cards: inputCards(version) },
      { title: 'Produced by', cards: makerCards(version) },
      { title: 'Version', cards: [own] },
      { title: 'Used by', cards: (services ?? []).map(serviceCard) },
    ]),
    facts(record, 'pairs'),
  ];
}

/** @param {{model: Record<string, any>, version?: Version, table: any, seesFiles: boolean}} view */
export function model({ model: { kind, name, namespace, versions }, version, table, seesFiles }) {
  /** @param {Version} row */
  const versionLink = ({ number }) =>
    html`<a
      href=${withOptions({ version: number, path: '', filesFrom: 0 })}
      aria-current=${number === version?.number}
      >${name}@${number}</a
    >`;
  const layout = {
    name: {
      title: 'Version',
      sort: 'number',
      cell: (row) => [versionLink(row), row.missing ? problem('Missing') : null],
    },
    before: [{ title: 'Aliases', cell: (row) => chips(row.aliases) }],
    after: [
      { title: 'Size', cell: (row) => fileSize(row.bytes), look: 'number wide' },
      { ...CREATED_COLUMN, title: 'Added' },
      { ...USER_COLUMN, sort: 'user' },
      {
        title: 'Description or source',
        cell: (row) => row.description || row.source,
        look: 'long wide',
      },
    ],
    menus: ['age'],
  };
  const title = `${name}@${version?.number}`;
  const isModel = kind === 'Model';
  return [
    heading(
      { name, note: count(versions, 'version') },
      `${isModel ? 'Model' : 'Data set'} in namespace "${namespace}"`,
    ),
    versions ? html`<div class="brief">${resultTable(table, layout)}</div>` : null,
    section(title, version, () => versionDetails(namespace, title, version, isModel)),
    version && !version.missing
      ? fileSection({ kind, namespace, name, version: version.number }, seesFiles)
      : null,
  ];
}

export const dataset = model;
