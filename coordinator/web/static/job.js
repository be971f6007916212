// The page of a job: its health, and the rank that caused a failure.
import { html } from './vendor/lit-html.js';
import { againButton, button, jobButtons } from './actions.js';
import { jobSection, outlook, whyItWaits } from './cluster.js';
import { redraw } from './connection.js';
import { downloadButton } from './downloads.js';
import {
  age,
  command,
  duration,
  facts,
  heading,
  link,
  figure,
  section,
  sentence,
  timeLeft,
  took,
  warningList,
} from './format.js';
import { eventList, table } from './lists.js';
import { logView } from './log.js';
import { outputSection } from './outputs.js';
import { findingList, progressSection } from './progress.js';
import { pageOf, withOptions } from './route.js';
import { checkpointSection, curveSection, trainingFigures } from './training.js';
import { readingColumns, utilizationCharts } from './utilization.js';

/** The log that the user has selected. Without a generation, the current one is shown. */
let chosen;
/** The ranks of a large job are drawn over several frames, to keep each frame short. */
const RANKS_PER_FRAME = 200;
let drawnRanks = 0;

addEventListener('hashchange', () => {
  chosen = undefined;
  drawnRanks = 0;
});

function choose(job, rank, generation) {
  chosen = { uid: job.uid, rank, generation };
  document.querySelector('.log')?.scrollIntoView({ block: 'nearest' });
  redraw();
}

/** Returns what the title says after the job's state. */
function titleNote({ job, failures, generation }) {
  const last = failures.at(-1);
  switch (job.phase) {
    case 'Queued':
      return job.position && `position ${job.position}`;
    case 'Running':
      return last?.generation === generation - 1 && `restarted after ${last.rank} failed`;
    case 'Restarting':
      return last?.generation >= generation - 1 && `caused by ${last.rank}`;
    case 'Failed':
      return last?.generation === generation && `caused by ${last.rank}`;
    default:
      return null;
  }
}

/** Leads to the job's TensorBoard, or to the form that creates one. */
function tensorboardButton({ job, tensorboard, generation, recordsCurves }) {
  const isEarlierRun = job.name.includes('@');
  const mayCreate = job.verbs.includes('create') && generation && recordsCurves && !isEarlierRun;
  if (!tensorboard && !mayCreate) return null;
  const options = new URLSearchParams({ namespace: job.namespace, job: job.name });
  const to = tensorboard ? pageOf(tensorboard) : `#/tensorboards?${options}`;
  return html`<a class="button" href=${to}>TensorBoard</a>`;
}

function figures({ job, failures, progress, owner }) {
  const lost = failures.reduce((sum, one) => sum + one.lasted, 0) * (job.gpus || 1);
  const isAll = failures.length >= job.restarts && failures.every((one) => one.lasted !== null);
  const { progressPercentage: percent, estimatedRemainingSeconds: left, metrics } = progress ?? {};
  const measured = Array.isArray(metrics) ? metrics.slice(0, 6) : [];
  return [
    facts({
      Queue: job.queue,
      Priority: job.priority || null,
      Owner: owner && link(owner),
      Ranks: job.processes > job.ranks && job.processes,
      GPUs: job.gpus || null,
      Restarts: job.restarts || null,
      [job.gpus ? 'GPU time lost' : 'Time lost']: lost
        ? isAll
          ? `up to ${duration(Math.max(lost, 1000))}`
          : `${duration(lost)} recently`
        : null,
      Duration: took(job),
      [job.ended ? 'Finished' : 'Time in queue']: job.ended
        ? `${age(job.ended)} ago`
        : job.phase === 'Queued' && age(job.since),
      'Time limit left': job.deadline && timeLeft(job.deadline),
      Progress: percent >= 0 && `${percent} %${left ? `, ${duration(left * 1000)} left` : ''}`,
      Kind: job.kind,
      Namespace: job.namespace,
      User: job.user,
    }),
    facts(Object.fromEntries(measured.map((one) => [one?.name, figure(one?.value)]))),
  ];
}

const program = ({ image, environment, command: line }) =>
  facts(
    { Command: command(line), Environment: environment, Image: !environment && image },
    'pairs',
  );

function codeButton({ kind, namespace, name }, run) {
  const download = {
    call: 'download',
    query: { kind, namespace, name, code: 'true' },
    title: `the code of ${name}`,
    fileName: () => `${run ?? name}-code.tar`,
  };
  return downloadButton(download, 'Download code');
}

/** The command, the settings, the result, the code and the data of the run. */
function recordSection({ job, run, record, programs, hasCode, isMarked }) {
  const lines = (texts) => texts.map((text) => html`${text}<br />`);
  const fields = Object.fromEntries(record.map(([label, texts]) => [label, lines(texts)]));
  const mayMark = run && job.verbs.includes('patch');
  const buttons = [
    hasCode ? codeButton(job, run) : null,
    mayMark ? button(isMarked ? 'Unmark' : 'Mark', job) : null,
  ];
  return section(run ? `Run ${run}` : 'Configuration', true, () => [
    programs.map(program),
    facts(fields, 'pairs'),
    buttons.some(Boolean) ? html`<div class="actions">${buttons}</div>` : null,
  ]);
}

function utilizationSection({ utilization, job }) {
  const { lines, ranks } = utilization ?? {};
  const isCharted = (name) => lines.some((line) => line.name === name);
  const name = ({ name }) =>
    isCharted(name) ? name : html`<a href=${withOptions({ rank: name })}>${name}</a>`;
  const now = ranks?.length === 1 && lines.length === 1 ? ranks[0].now : undefined;
  return section(
    'Resource usage',
    lines?.some((line) => line.history.points.length > 1),
    () => [
      utilizationCharts(lines.map((line) => ({ ...line, now }))),
      ranks.length > 1
        ? html`<details>
            <summary>
              ${ranks.length < job.ranks ? `Current usage of ${ranks.length} ranks` : 'Current usage by rank'}${ranks[0].now[3] === null ? '' : ', lowest GPU utilization first'}
            </summary>
            ${table([{ title: 'Rank', cell: name }, ...readingColumns(ranks)], ranks)}
          </details>`
        : null,
    ],
  );
}

function shownLog({ job, failures, generation, ranks }) {
  const blamed = job.phase === 'Succeeded' ? undefined : failures.at(-1);
  const shown = chosen?.uid === job.uid ? chosen : (blamed ?? { rank: ranks[0]?.name });
  return { rank: shown.rank, generation: shown.generation ?? generation };
}

function logSection(view, { rank, generation }) {
  const { job, failures, ranks } = view;
  const { kind, namespace, name, uid } = job;
  const failure = failures.find((one) => one.rank === rank && one.generation === generation);
  const isCurrent = generation === view.generation;
  const known = ranks.find((one) => one.name === rank);
  const row = isCurrent ? known : undefined;
  const place = (known ? ` (rank ${known.rank})` : '') + (row?.node ? ` on ${row.node}` : '');
  const title = `${failure ? 'Log before the failure' : 'Log'} of ${rank}${place}, generation ${generation}`;
  const current = html`<button @click=${() => choose(job, rank)}>Show current log</button>`;
  return section(title, view.seesLogs && rank && generation, () =>
    row?.phase === 'Preparing'
      ? html`<p>Not started yet. ${row.detail}</p>`
      : logView(
          { kind, namespace, name, uid, rank, generation },
          row?.phase,
          isCurrent ? null : current,
        ),
  );
}

/** The ranks form a single tab stop, within which the arrow keys move the focus. */
function moveFocus(event) {
  const step = { ArrowLeft: -1, ArrowUp: -1, ArrowRight: 1, ArrowDown: 1 }[event.key];
  if (!step) return;
  const all = [...event.currentTarget.querySelectorAll('button')];
  all[all.indexOf(event.target) + step]?.focus();
  event.preventDefault();
}

function rankGrid({ job, ranks, failures, generation, seesLogs }, shown) {
  drawnRanks += RANKS_PER_FRAME;
  if (drawnRanks < ranks.length) redraw();
  const blamed = failures.at(-1)?.rank;
  const cell = ({ rank, name, phase, detail }) => {
    const isOdd = name === blamed || phase === 'Failed' || phase === 'Unreachable';
    const title = `${name}: ${phase}${detail ? `, ${detail}` : ''}`;
    return html`<button
      class="${phase} ${isOdd ? 'odd' : ''}"
      value=${name}
      title=${title}
      tabindex=${name === shown ? 0 : -1}
      aria-pressed=${name === shown}
      .textContent=${rank}
    ></button>`;
  };
  const node = ([name, ranks]) =>
    html`<div>
      <small>${name}</small>
      <div class="ranks">${ranks.map(cell)}</div>
    </div>`;
  const phases = [...Map.groupBy(ranks, (one) => one.phase)].map(
    ([phase, all]) => `${all.length} ${phase.toLowerCase()}`,
  );
  const click = ({ target }) => target.value && choose(job, target.value);
  return html`<p class="lead">
      ${phases.join(', ')}. ${generation && seesLogs ? 'Select a replica to see its log.' : ''}
    </p>
    <div
      class="placement ${ranks.length > 256 ? 'dense' : ''}"
      @click=${click}
      @keydown=${moveFocus}
    >
      ${[...Map.groupBy(ranks.slice(0, drawnRanks), (one) => one.node ?? 'no node')].map(node)}
    </div>`;
}

function generations({ job, failures, seesLogs }) {
  const logButton = (one) =>
    html`<button @click=${() => choose(job, one.rank, one.generation)}>View log</button>`;
  const columns = [
    { title: 'Generation', cell: (one) => one.generation, look: 'number' },
    { title: 'Cause', cell: (one) => one.cause, look: 'long' },
    {
      title: 'Duration',
      cell: (one) => (one.lasted === null ? null : duration(one.lasted)),
      look: 'wide',
    },
    { title: 'Finished', cell: (one) => `${age(one.at)} ago`, look: 'wide' },
    { title: 'Log', cell: (one) => (seesLogs ? logButton(one) : null) },
  ];
  return table(columns, failures.toReversed());
}

export function job(view) {
  const { job, ranks, failures, events, ahead } = view;
  const log = shownLog(view);
  const lead = job.phase === 'Succeeded' ? '' : job.detail || failures.at(-1)?.cause;
  const wait = ahead && [whyItWaits(job, ahead.totals), outlook(job)];
  const isTroubled = ['Failed', 'Restarting'].includes(job.phase);
  // The error that the page opens with is not repeated below.
  const isRepeated = (text) => isTroubled && text === lead;
  const hasOtherFailures = failures.some((one) => !isRepeated(one.cause)) || failures.length > 1;
  const otherEvents = events.filter((one) => !isRepeated(one.message));
  const isOnlyLogShown = job.ranks === 1 && view.seesLogs && view.generation;

  return [
    heading(
      { name: job.name, state: job.phase, note: titleNote(view) },
      wait ?? (isTroubled ? null : sentence(lead)),
      [
        tensorboardButton(view),
        // A copy of a step would overwrite the artifacts of its run.
        view.owner ? null : againButton(job),
        jobButtons(job),
      ],
    ),
    isTroubled && lead ? html`<p class="notice ${job.phase}">${sentence(lead)}</p>` : null,
    job.remark ? warningList([job.remark]) : null,
    findingList(view),
    html`<div class="summary">${figures(view)}${trainingFigures(view)}</div>`,
    ahead && jobSection('Running jobs', ahead.running, 'running'),
    progressSection(view),
    // The log of a failed rank matters more than the record and the curves.
    isTroubled ? null : recordSection(view),
    isTroubled ? null : curveSection(view),
    logSection(view, log),
    section('Replicas', ranks.length && !isOnlyLogShown, () => rankGrid(view, log.rank)),
    isTroubled ? [recordSection(view), curveSection(view)] : null,
    checkpointSection(view),
    outputSection(view),
    utilizationSection(view),
    section('Failures', hasOtherFailures, () => generations(view)),
    section('Events', otherEvents.length, () => eventList(otherEvents)),
  ];
}
