// The parts of a job's page that show its training: curves and checkpoints.
import { html } from './vendor/lit-html.js';
import { perform } from './actions.js';
import { overlaidCurves } from './curves.js';
import { age, facts, figure, fileSize, section, sentence } from './format.js';
import { comparePicker, table } from './lists.js';

const MAX_OVERLAID = 10;
const MAX_FIGURES = 6;
const PLACES = { written: 'written', copied: 'on two nodes', uploaded: 'uploaded' };

export function trainingFigures({ training, curves, job }) {
  const own = curves.find((one) => one.uid === job.uid)?.curves ?? {};
  const lines = Object.entries(own).filter(([, points]) => points.length > 1);
  if (!training && !lines.length) return null;
  const latest = new Map(lines.map(([name, points]) => [name, points.at(-1)[1]]));
  const values = [...new Map([...Object.entries(training?.values ?? {}), ...latest])];
  const isLoss = ([name]) => /loss/i.test(name);
  const shown = values.toSorted((a, b) => isLoss(b) - isLoss(a)).slice(0, MAX_FIGURES);
  const goodput = training && training.goodput !== null && `${training.goodput} %`;
  // The values have their own list, so that one named Step does not replace that figure.
  return html`<div class="figures">
    ${facts({ Step: training?.step, Goodput: goodput })}
    ${facts(Object.fromEntries(shown.map(([name, value]) => [name, figure(value)])))}
  </div>`;
}

const NO_CURVES = html`<p class="lead">
  No curves yet. On rank 0, print lines such as <code>step=10 loss=0.45</code>, write TensorBoard's
  event files, or call <code>muster.step()</code>.
</p>`;

export function curveSection({ curves, comparable, job, recordsCurves }) {
  const controls = comparePicker('Compare with another job', comparable, MAX_OVERLAID - 1);
  const charts = overlaidCurves(curves, { first: 'loss', controls });
  const isExpected = recordsCurves && ['Running', 'Succeeded'].includes(job.phase);
  return section('Curves', charts || isExpected, () => charts || NO_CURVES);
}

function checkpointState({ durability, isLatest, pins, damage, uploadError }) {
  const notes = [
    PLACES[durability],
    isLatest && 'latest',
    ...pins.map((pin) => `pinned as ${pin}`),
  ];
  const problem = damage ? `Damaged: ${damage}` : uploadError && `Not uploaded: ${uploadError}`;
  return html`${notes.filter(Boolean).join(', ')}
    <small class="detail phase Failed">${problem}</small>`;
}

const CHECKPOINT_COLUMNS = [
  { title: 'Checkpoint', cell: (one) => one.name },
  { title: 'Size', cell: (one) => fileSize(one.bytes), look: 'number amount wide' },
  { title: 'Saved', cell: (one) => `${age(one.at)} ago`, look: 'number amount' },
  { title: 'Status', cell: checkpointState, look: 'state' },
];

function saveStatus({ isSaving, answer }) {
  if (isSaving) return 'Saving at the next step…';
  if (answer?.saved) return `The last request saved ${answer.saved}.`;
  const failure = sentence(`The last request failed: ${answer?.error}`);
  return answer && html`<span class="phase Failed">${failure}</span>`;
}

export function checkpointSection({ training, job }) {
  const maySave = job.phase === 'Running' && job.verbs.includes('patch');
  const save = () => training.isSaving || perform('checkpoint', job);
  const place = () =>
    html`<p class="lead">
      In <code>${training.folder}</code>${
        training.upload && html`, uploaded to <code>${training.upload}</code>`
      }
    </p>`;
  return section('Checkpoints', training && (training.checkpoints.length || maySave), () => [
    training.checkpoints.length ? place() : html`<p class="lead">No checkpoints yet.</p>`,
    table(CHECKPOINT_COLUMNS, training.checkpoints),
    html`<p class="actions">
      ${
        maySave
          ? html`<button aria-disabled=${training.isSaving} @click=${save}>Save now</button>`
          : null
      }
      <small role="status">${job.phase === 'Succeeded' ? null : saveStatus(training)}</small>
    </p>`,
  ]);
}
