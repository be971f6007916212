// Jobs side by side: what made them, their results, and the changes in their code.
import { html } from './vendor/lit-html.js';
import { differences } from './comparison.js';
import { call, redraw } from './connection.js';
import { heading, section, sentence } from './format.js';
import { listed } from './route.js';

/** The diffs of more files than this begin collapsed. */
const MAX_OPEN_FILES = 10;
const LINE_LOOKS = new Map([
  ['+', 'added'],
  ['-', 'removed'],
  ['@', 'position'],
]);

/** @type {{uids: string, compared?: any, problem?: string} | undefined} */
let shown;

addEventListener('hashchange', () => {
  shown = undefined;
});

/** @param {string} uids */
async function load(uids) {
  /** @type {NonNullable<typeof shown>} */
  const request = { uids };
  shown = request;
  try {
    request.compared = await (await call('diff', { with: uids })).json();
  } catch (error) {
    request.problem = error instanceof Error ? error.message : String(error);
  }
  redraw();
}

/** @param {string} text */
const line = (text) => html`<span class=${LINE_LOOKS.get(text[0]) ?? ''}>${text}</span>`;

/** @param {{from: string, to: string, uncertain: boolean, files: {path: string, change: string, diff: ?string, reason: ?string}[]}} changes */
function code({ from, to, uncertain, files }) {
  const same = uncertain
    ? 'No difference in the code is recorded, but it may have differed.'
    : 'The recorded code is the same.';
  const shownFiles = files.map(({ path, change, diff, reason }) =>
    diff
      ? html`<details ?open=${files.length <= MAX_OPEN_FILES}>
          <summary><code>${path}</code> was ${change}</summary>
          <pre class="diff">${diff.trimEnd().split('\n').slice(2).map(line)}</pre>
        </details>`
      : html`<p class="lead"><code>${path}</code> was ${change} (${reason})</p>`,
  );
  return section(`Code changes from "${from}" to "${to}"`, true, () =>
    files.length ? shownFiles : html`<p class="lead">${same}</p>`,
  );
}

export function diff() {
  const uids = listed('with').join(',');
  if (listed('with').length < 2) return heading('Comparison', 'Select two or more jobs.');
  if (shown?.uids !== uids) load(uids);
  if (shown?.problem) return heading('Comparison', sentence(shown.problem));
  if (!shown?.compared) return heading('Comparison', 'Loading…');

  const { compared } = shown;
  const actions = html`<a class="button" href="#/jobs?${new URLSearchParams({ with: uids })}"
      >Curves</a
    >
    <button @click=${() => load(uids)}>Refresh</button>`;
  const names = compared.runs.map((/** @type {{name: string}} */ run) => run.name);
  return [
    heading({ name: 'Comparison', note: names.join(', ') }, null, actions),
    html`<div class="compared">${differences(compared, { hasSections: true })}</div>`,
    compared.code.map(code),
  ];
}
