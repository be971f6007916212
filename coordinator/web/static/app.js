// The frame around all pages, and the scheduling of redraws.
import { html, render } from './vendor/lit-html.js';
import { account, continueSignIn, signInPage } from './account.js';
import { dialog } from './actions.js';
import { connection, follow, logIn, redraw } from './connection.js';
import { age, heading, sentence } from './format.js';
import { onDemand } from './loader.js';
import { navigation } from './navigation.js';
import { returnToNotebook } from './notebook-link.js';
import { route } from './route.js';

/** The module of each page, and its own style sheets. It exports a function of the page's name. */
const PAGES = {
  cluster: ['cluster.js'],
  queue: ['cluster.js'],
  usage: ['usage.js'],
  jobs: ['results.js'],
  job: ['job.js'],
  diff: ['diff.js', 'diff.css'],
  nodes: ['nodes.js'],
  node: ['nodes.js'],
  experiments: ['lists.js'],
  experiment: ['experiment.js'],
  trial: ['experiment.js'],
  runs: ['results.js'],
  run: ['run.js', 'graph.css'],
  pipelines: ['pipelines.js', 'graph.css'],
  pipeline: ['pipelines.js', 'graph.css'],
  schedules: ['pipelines.js'],
  schedule: ['pipelines.js', 'graph.css'],
  lineage: ['lineage.js', 'lineage.css'],
  models: ['models.js', 'lineage.css'],
  model: ['models.js', 'lineage.css'],
  services: ['service.js'],
  service: ['service.js'],
  notebooks: ['notebook.js'],
  notebook: ['notebook.js'],
  tensorboards: ['tensorboards.js'],
  tensorboard: ['tensorboards.js'],
  volumes: ['volumes.js'],
  volume: ['volumes.js'],
  datasets: ['models.js', 'lineage.css'],
  dataset: ['models.js', 'lineage.css'],
  members: ['members.js'],
  editor: ['editor.js', 'graph.css', 'editor.css'],
  submit: ['submit.js'],
};
const STATUS = {
  connecting: 'connecting',
  live: 'live',
  lost: 'offline',
  refused: 'not logged in',
};

/** The route that the view belongs to. */
let current = route();
let user = {};

const loadPage = (name) => (Object.hasOwn(PAGES, name) ? onDemand(...PAGES[name]) : {});

function page(view) {
  const name = current.query.page;
  const { module, hasFailed } = loadPage(name);
  if (!hasFailed) return module?.[name](view);
  const reload = html`<button @click=${() => location.reload()}>Reload</button>`;
  return heading('Loading error', 'A file of this page could not be loaded.', reload);
}

function content() {
  const { state, message, view } = connection;
  if (state === 'refused') return heading('Login required', sentence(message));
  if (!view) return null;
  if (!view.problem) return page(view);
  const titles = { 403: 'Access denied', 500: 'Server error' };
  return [
    heading(titles[view.problem.code] ?? 'Not found', view.problem.message),
    html`<p><a href="#/">Back to overview</a></p>`,
  ];
}

function draw() {
  const signIn = signInPage();
  if (signIn) return render(signIn, document.body);
  const { state, message, view } = connection;
  user = view?.user ?? user;
  const banner = html`<p class="banner">
    <span role="alert">${message}. Reconnecting…</span>
    ${view && `Last updated ${age(view.now)} ago.`}
  </p>`;
  const frame = html`<header>
      <a class="brand" href="#/"><b>muster</b></a>
      ${navigation(current.query.page, user)}
      <small class="status ${state}" role="status"
        >${STATUS[state]}${user.name && ` · ${user.name}`}</small
      >
      ${account(user)}
    </header>
    <main tabindex="-1">${state === 'lost' ? banner : null}${content()}${dialog()}</main>`;
  render(frame, document.body);
  document.querySelector('dialog:not([open])')?.showModal();
}

async function navigate() {
  await logIn();
  await continueSignIn();
  if (await returnToNotebook()) return;
  const next = route();
  if (next.path !== current.path) {
    connection.view = undefined;
    document.querySelector('main').focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  current = next;
  follow(current.query);
  // A module that fails to load stays broken, so it is not requested while Muster does not answer.
  if (['connecting', 'live'].includes(connection.state)) loadPage(current.query.page);
  redraw();
}

addEventListener('draw', draw);
addEventListener('resize', redraw);
addEventListener('hashchange', navigate);
// Another tab has logged in.
addEventListener('storage', navigate);
document.addEventListener('visibilitychange', navigate);
draw();
navigate();
