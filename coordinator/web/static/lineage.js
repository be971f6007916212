// Lineage as stages from left to right, and the page that shows it for the artifacts of a run.
import { html } from './vendor/lit-html.js';
import { count, fileSize, heading, phase, section } from './format.js';
import { filterBox, pager, table } from './lists.js';
import { pageOf, withOptions } from './route.js';

/**
 * @typedef {object} Card
 * @property {string} kind
 * @property {string} name
 * @property {string} [to] The address that it leads to.
 * @property {unknown} [note]
 * @property {boolean} [isCurrent]
 *
 * @typedef {object} Stage
 * @property {string} title
 * @property {Card[]} cards
 * @property {number} [total] How many there are, if not all have a card.
 *
 * @typedef {{kind: string, namespace: string, name: string}} Reference
 * @typedef {{id: string, name: string, type: string, uri?: string, bytes?: number}} Artifact
 * @typedef {{path: string, label?: string, phase?: string}} Step
 */

/** @param {Card} card */
const cardItem = ({ kind, name, to, note, isCurrent }) =>
  html`<li class="card" aria-current=${Boolean(isCurrent)}>
    <small title=${typeof note === 'string' ? note : kind}
      >${kind}${note ? html` · ${note}` : null}</small
    >
    <b title=${name}>${to ? html`<a href=${to}>${name}</a>` : name}</b>
  </li>`;

/**
 * Draws the stages that have cards.
 * @param {Stage[]} stages
 */
export function flow(stages) {
  /** @param {Stage} stage */
  const column = ({ title, cards, total = 0 }) =>
    html`<div>
      <h3>${title}</h3>
      <ul tabindex="0">
        ${cards.map(cardItem)}
      </ul>
      ${total > cards.length ? html`<small>and ${total - cards.length} more</small>` : null}
    </div>`;
  return html`<div class="flow">${stages.filter((stage) => stage.cards.length).map(column)}</div>`;
}

/** @param {Reference} run */
export const lineageOf = ({ namespace, name }) => `#/lineage/${namespace}/${name}`;

/** @param {Reference & {number: number}} version */
const versionCard = (version) => ({
  kind: 'Model version',
  name: `${version.name}@${version.number}`,
  to: `${pageOf(version)}?version=${version.number}`,
});

/** @param {Artifact} artifact */
const artifactCard = (artifact) => ({
  kind: artifact.type,
  name: artifact.name,
  to: withOptions({ artifact: artifact.id }),
  note: artifact.bytes ? fileSize(artifact.bytes) : null,
});

/**
 * @param {Reference} run
 * @param {Step} step
 */
function stepCard(run, { path, label, phase: state }) {
  // The run's page names a step without the indexes of its loops.
  const step = path.replace(/\.\d+\//g, '/');
  const to = `${pageOf(run)}?${new URLSearchParams({ step, task: path })}`;
  return { kind: 'Step', name: label ?? path, to, note: state && phase(state) };
}

/**
 * @param {Reference} run
 * @param {Record<string, any>} artifact
 */
function artifactFlow(run, artifact) {
  const { sources, sourceCount, producer, consumers, consumerCount, versions } = artifact;
  const products = consumers.flatMap((step) =>
    step.outputs.map((output) => ({ ...artifactCard(output), note: `by ${step.label}` })),
  );
  const own = { ...artifactCard(/** @type {Artifact} */ (artifact)), to: '', isCurrent: true };
  return flow([
    { title: 'Inputs', cards: sources.map(artifactCard), total: sourceCount },
    { title: 'Produced by', cards: producer ? [stepCard(run, producer)] : [] },
    { title: 'Artifact', cards: [own] },
    {
      title: 'Used by',
      cards: [...versions.map(versionCard), ...consumers.map((step) => stepCard(run, step))],
      total: versions.length + consumerCount,
    },
    { title: 'Outputs', cards: products },
  ]);
}

/** @param {Card} card */
const cardLink = ({ name, to }) => html`<a href=${to}>${name}</a> `;

/** @param {Record<string, any>} view */
export function lineage({ run, count: total, artifact, artifacts }) {
  const columns = [
    { title: 'Artifact', cell: (one) => cardLink(artifactCard(one)) },
    { title: 'Type', cell: (one) => one.type },
    { title: 'Produced by', cell: (one) => one.producer && cardLink(stepCard(run, one.producer)) },
    {
      title: 'Used by',
      cell: (one) => (one.consumerCount ? count(one.consumerCount, 'step') : null),
    },
    {
      title: 'Model versions',
      cell: (one) => (one.versions.length ? one.versions.map(versionCard).map(cardLink) : null),
    },
    { title: 'Size', cell: (one) => (one.bytes ? fileSize(one.bytes) : null), look: 'number' },
    { title: 'Location', cell: (one) => one.uri, look: 'long wide' },
  ];
  return [
    heading(
      { name: 'Lineage', note: `${count(total, 'artifact')} of "${run.title || run.name}"` },
      total ? 'Select an artifact to see its lineage.' : null,
      html`<a class="button" href=${pageOf(run)}>View run</a>`,
    ),
    section(`Lineage of ${artifact?.name}`, artifact, () => artifactFlow(run, artifact)),
    section('Artifacts', total, () => [
      html`<div class="toolbar">${filterBox('Filter by name, type or step')}</div>`,
      table(columns, artifacts.rows),
      pager(artifacts),
    ]),
  ];
}
