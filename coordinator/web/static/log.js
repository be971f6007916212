// Shows the tail of a log as a terminal would. Its size is bounded whatever a program prints.
import { html } from './vendor/lit-html.js';
import { saveBlob, showError } from './actions.js';
import { call, connection, pieces, printable, redraw } from './connection.js';

const MAX_LINES = 300;
const MAX_LINE_LENGTH = 2000;
const MAX_CHARACTERS = 40000;
const PAUSE_MS = 100;
const RETRY_MS = 2000;
/** The server sends this after the output, followed by the reason, if the log breaks off. */
const FAILURE_MARK = '\x1e';
const ESCAPES = /\x1b(\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(\x07|\x1b\\)|\([A-Z])/g;

let open;

/** Keeps the last state of a progress bar, and the beginning of a long line. */
function lastState(line) {
  const state = line.slice(line.lastIndexOf('\r', line.length - 2) + 1);
  return state.length > MAX_LINE_LENGTH ? `${state.slice(0, MAX_LINE_LENGTH)} […]` : state;
}

function show(log, lines) {
  const text = lines.join('\n').slice(-MAX_CHARACTERS).replace(ESCAPES, '').replaceAll('\r', '');
  log.text = printable(text) || 'No output.';
  redraw();
}

async function read(log, query) {
  let lines = [''];
  let timer;
  let failure;
  try {
    for await (const piece of pieces(await call('log', query, { signal: log.signal }))) {
      const [text, reason] =
        failure === undefined ? piece.split(FAILURE_MARK) : ['', failure + piece];
      failure = reason;
      const added = (lines.pop() + text).split('\n').slice(-MAX_LINES);
      lines = lines.concat(added.map(lastState)).slice(-MAX_LINES);
      timer ??= setTimeout(() => {
        timer = undefined;
        show(log, lines);
      }, PAUSE_MS);
    }
  } catch (error) {
    if (log.signal.aborted) return;
    failure = error.message;
  }
  if (failure !== undefined) {
    lines.push(`${lines.pop()}[muster: ${failure}]`, '');
    // The node may come back, or find the new leader.
    setTimeout(() => read(log, query), RETRY_MS);
  }
  show(log, lines);
}

async function save(query) {
  try {
    const answer = await call('log', { ...query, whole: true });
    saveBlob(await answer.blob(), `${query.name}-${query.rank}-${query.generation}.log`);
  } catch {
    showError(
      'Cannot download the log',
      new Error('The download was interrupted. Is its node connected?'),
    );
  }
}

/** The log of a rank in a generation. It is read again when `phase` changes. */
export function logView(query, phase, buttons) {
  const key = JSON.stringify(query);
  if (open?.key !== key || open.phase !== phase || open.stream !== connection.signal) {
    open?.stop.abort();
    const stop = new AbortController();
    const stream = connection.signal;
    const kept = open?.key === key ? open : { text: 'No output yet.' };
    open = {
      key,
      phase,
      stop,
      stream,
      text: kept.text,
      signal: AbortSignal.any([stream, stop.signal]),
    };
    read(open, query);
  }
  return html`<div class="log" tabindex="0" role="group" aria-label="Log">
      <pre>${open.text}</pre>
    </div>
    <p class="actions">${buttons}<button @click=${() => save(query)}>Download log</button></p>`;
}
