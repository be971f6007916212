// The frame around all pages, and the scheduling of redraws.
import { html, render } from './vendor/lit-html.js';
import { account, continueSignIn, signInPage } from './account.js';
import { dialog } from './actions.js';
import { cluster, queue } from './cluster.js';
import { connection, follow, logIn, redraw } from './connection.js';
import { experiment, trial } from './experiment.js';
import { age, heading, sentence } from './format.js';
import { job } from './job.js';
import { experiments, jobs, runs } from './lists.js';
import { node, nodes } from './nodes.js';
import { notebook, notebooks } from './notebook.js';
import { returnToNotebook } from './notebook-link.js';
import { pipeline, pipelines, schedule, schedules } from './pipelines.js';
import { route } from './route.js';
import { run } from './run.js';
import { service, services } from './service.js';
import { submit } from './submit.js';
import { usage } from './usage.js';

const PAGES = {
  cluster,
  queue,
  usage,
  jobs,
  job,
  nodes,
  node,
  experiments,
  experiment,
  trial,
  runs,
  run,
  pipelines,
  pipeline,
  schedules,
  schedule,
  services,
  service,
  notebooks,
  notebook,
  submit,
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

function content() {
  const { state, message, view } = connection;
  if (state === 'refused') return heading('You are not logged in', sentence(message));
  if (!view) return null;
  if (!view.problem) return PAGES[current.query.page](view);
  const titles = { 403: 'You may not see this', 500: 'This cannot be shown' };
  return [
    heading(titles[view.problem.code] ?? 'This is not here', view.problem.message),
    html`<p><a href="#/">Back to the cluster</a></p>`,
  ];
}

function navigation() {
  const offered = {
    Cluster: true,
    Queue: true,
    Jobs: true,
    Usage: true,
    Nodes: user.seesNodes,
    Experiments: user.seesExperiments,
    Runs: user.seesRuns,
    Pipelines: user.seesPipelines,
    Schedules: user.seesSchedules,
    Services: user.seesServices,
    Notebooks: user.seesNotebooks || user.submitsTo,
    Submit: user.submitsTo,
  };
  return Object.entries(offered).map(([name, isOffered]) => {
    const page = name.toLowerCase();
    const to = page === 'cluster' ? '#/' : `#/${page}`;
    return isOffered
      ? html`<a
          href=${to}
          aria-current=${[current.query.page, `${current.query.page}s`].includes(page) && 'page'}
          >${name}</a
        >`
      : null;
  });
}

function draw() {
  const signIn = signInPage();
  if (signIn) return render(signIn, document.body);
  const { state, message, view } = connection;
  user = view?.user ?? user;
  const banner = html`<p class="banner">
    <span role="alert">${message}. Trying again.</span>
    ${view && `This is how it was ${age(view.now)} ago.`}
  </p>`;
  const frame = html`<header>
      <b>muster</b>
      <nav>${navigation()}</nav>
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
