// The files of a script step, which are stored in its command.
import { Refusal } from './editor-document.js';

/** @typedef {{path: string, text: string}} StepFile The first file of a step is its script. */

/** Runs the source in `$0` as a file with the name in `$1`. */
const SCRIPT_RUNNER =
  'file=`mktemp -d`/$1; printf %s "$0" > "$file"; shift; exec python3 "$file" "$@"';
/**
 * Writes the pairs of `./PATH` and `:TEXT` before `--` to a new directory, and runs the first.
 * The prefixes keep an argument from being empty, or from being read as a placeholder in JSON.
 */
const FILES_RUNNER =
  'cd "`mktemp -d`"; script=$1; while [ "$1" != -- ]; do mkdir -p "${1%/*}"; ' +
  'printf %s "${2#:}" > "$1"; shift 2; done; shift; exec python3 "$script" "$@"';
/** A file is one argument, of which Linux accepts 128 KiB. */
const MAX_FILE_BYTES = 120 * 1024;
const MAX_TOTAL_BYTES = 512 * 1024;
const MAX_FILES = 100;

/**
 * In a container's command, `$(NAME)` is a variable, `$$` is one `$`, and `{{$` starts a
 * placeholder.
 * @param {string} text
 */
export const escape = (text) => text.replace(/\$(?=[$(])|(?<=\{\{)\$/g, () => '$$');
/** @param {string} text */
export const unescape = (text) => text.replaceAll('$$', '$');

/** @param {string[]} [command] */
export const isScript = (command) => [SCRIPT_RUNNER, FILES_RUNNER].includes(command?.[2]);

/** @param {string} path */
const tooLarge = (path) =>
  new Refusal(`"${path}" is larger than 120 KiB. Put it in a volume, a package or an image.`);

const tooMany = () =>
  new Refusal(
    `A step can have ${MAX_FILES} files of 512 KiB in total. Use a package or an image for more.`,
  );

/**
 * @param {string[]} command
 * @returns {StepFile[]}
 */
export function filesOf(command) {
  if (command[2] === SCRIPT_RUNNER)
    return [{ path: unescape(command[4]), text: unescape(command[3]) }];

  const files = [];
  for (let at = 4; at + 1 < command.length; at += 2) {
    files.push({ path: unescape(command[at].slice(2)), text: unescape(command[at + 1].slice(1)) });
  }
  return files;
}

/**
 * @param {StepFile[]} files
 * @throws {Refusal}
 */
export function commandOf(files) {
  const large = files.find(({ text }) => new Blob([text]).size > MAX_FILE_BYTES);
  if (large) throw tooLarge(large.path);
  const total = new Blob(files.map(({ text }) => text)).size;
  if (files.length > MAX_FILES || total > MAX_TOTAL_BYTES) throw tooMany();

  // A script alone keeps the step's working directory, which may be a copy of the user's project.
  if (files.length === 1)
    return ['sh', '-ec', SCRIPT_RUNNER, escape(files[0].text), escape(files[0].path)];
  const pairs = files.flatMap(({ path, text }) => [`./${escape(path)}`, `:${escape(text)}`]);
  return ['sh', '-ec', FILES_RUNNER, 'muster-script', ...pairs, '--'];
}

/**
 * Adds files. One whose path exists replaces that file in its place.
 * @param {StepFile[]} files
 * @param {StepFile[]} added
 */
export const withFiles = (files, added) => [
  ...new Map([...files, ...added].map((file) => [file.path, file])).values(),
];

/** @param {File} file */
async function readFile(file) {
  const path = file.webkitRelativePath || file.name;
  if (file.size > MAX_FILE_BYTES) throw tooLarge(path);
  const text = (await file.text()).replaceAll('\r\n', '\n');
  if (text.includes('\0') || text.includes('\ufffd')) {
    throw new Refusal(`"${path}" is not UTF-8 text. Convert it, or put it in a volume.`);
  }
  return { path, text };
}

/**
 * Reads the files that the user has selected. Hidden files and bytecode in a directory are skipped.
 * @param {File[]} selected
 * @throws {Refusal}
 */
export async function readFiles(selected) {
  const wanted = selected.filter((file) => !/\/(\.|__pycache__\/)/.test(file.webkitRelativePath));
  if (wanted.length > MAX_FILES) throw tooMany();

  const problems = [];
  const files = [];
  for (const file of wanted) {
    try {
      files.push(await readFile(file));
    } catch (error) {
      problems.push(error.message);
    }
  }
  if (problems.length) throw new Refusal(`No files were added. ${problems.join(' ')}`);
  return files.toSorted((first, second) => first.path.localeCompare(second.path));
}

/**
 * @param {File} file
 * @throws {Refusal}
 */
export async function readScript(file) {
  const script = await readFile(file);
  if (/^@(kfp\.)?dsl\.(pipeline|\w*component)\b/m.test(script.text)) {
    throw new Refusal(
      `"${file.name}" uses the KFP SDK and must be compiled. Run \`muster pipeline upload ${file.name}\`, and its components appear here.`,
    );
  }
  return script;
}
