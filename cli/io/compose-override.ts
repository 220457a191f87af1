/**
 * Reads and writes the override file of `weave compose`. This runs as root, and the project's
 * author may be hostile. So no file is written through a link, and the project cannot choose the
 * directory.
 */
import { createHash } from 'node:crypto';
import {
  closeSync,
  constants,
  existsSync,
  fchownSync,
  fstatSync,
  ftruncateSync,
  lstatSync,
  mkdirSync,
  openSync,
  readFileSync,
  realpathSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { basename, dirname } from 'node:path';
import { COMPOSE_MARKER_DIR } from '../../lib/api/host-resource-names.js';
import { sh } from '../../lib/core/shell.js';
import { truncateText } from '../../lib/core/untrusted-text.js';
import { CliCommandError, joinLines } from '../command-interface.js';

/** The parts of a project that its override depends on. */
interface ComposeProject {
  readonly name: string;
  readonly services: Record<string, { readonly depends_on?: object }>;
  readonly networks: Record<string, { readonly external?: boolean }>;
  readonly invocation: {
    /** The `-p` and `--env-file` options. */
    readonly options: string[];
    readonly files: string[];
    readonly envFile: string;
    /** Whether the user listed the files with `-f` or in the environment. */
    readonly isExplicit: boolean;
    /** Whether the files were listed in any way, which includes `.env`. */
    readonly isListed: boolean;
  };
}

/** One host's part of a placement. */
export interface Split {
  /** The whole placement, as the user typed it. */
  readonly placement: string;
  readonly host: string;
  /** The services that run on this host. */
  readonly services: readonly string[];
}

const HEADER = "# Written by 'weave compose'.\n";
const formatEntry = (key = '') => `  "${key}": { driver: weavemesh, ipam: { driver: weavemesh } }`;
export const ELSEWHERE_PROFILE = 'on-another-host';
/**
 * The settings of a service that runs elsewhere. The profile hides it from `up`, `pull` and `logs`,
 * and spares its old container. The scale applies if the user names the service or every profile.
 * Compose requires `scale` and `replicas` to agree.
 */
const ELSEWHERE = `profiles: !override [${ELSEWHERE_PROFILE}], scale: 0, deploy: { replicas: 0 }`;

/**
 * Returns a file that exists only on this host. The override includes it, so Compose refuses a copy
 * on any other host before it changes anything. Its error shows only the path.
 */
const markerPath = (host: string): string =>
  `${COMPOSE_MARKER_DIR}/placed-for-${host}.run-weave-compose-on-this-host.yaml`;

/** The message may quote the project, so it is kept to one line, which cannot imitate advice. */
export const fail = (message: string) =>
  new CliCommandError(truncateText(message, 1000).replace(/\s+/g, ' '));
export const repeat = (option: string, values: string[]) =>
  values.flatMap((value) => [option, value]);

/**
 * Returns a file's text, or nothing if the file is absent or implausible. `.env` may be the
 * directory of a Python environment. FIFOs, devices and files in /proc, which can block, have a
 * size of zero.
 */
export function read(path: string): string {
  const stats = statSync(path, { throwIfNoEntry: false });
  return stats?.isFile() && stats.size > 0 && stats.size < 1e6 ? readFileSync(path, 'utf8') : '';
}

/** Returns whether a file is absent, or is a regular file that has no other name. */
function isWritable(path: string, stats = lstatSync(path, { throwIfNoEntry: false })): boolean {
  return stats === undefined || (stats.isFile() && stats.nlink === 1);
}

/**
 * Writes a file, and checks it again once it is open, because another user may have swapped it. A
 * new file in the working directory belongs to that directory's owner.
 */
function write(path: string, text: string, mode: 'replace' | 'append'): void {
  const { O_WRONLY, O_APPEND, O_NOFOLLOW, O_NONBLOCK } = constants;
  const isNew = !existsSync(path);
  const fd = openSync(path, isNew ? 'wx' : O_WRONLY | O_APPEND | O_NOFOLLOW | O_NONBLOCK);
  try {
    if (!isWritable(path, fstatSync(fd))) throw fail(sh`${path} was replaced; try again`);
    const { uid, gid } = statSync('.');
    if (isNew && dirname(path) === '.' && process.geteuid?.() === 0) fchownSync(fd, uid, gid);
    if (mode === 'replace') ftruncateSync(fd);
    writeFileSync(fd, text);
  } finally {
    closeSync(fd);
  }
}

const withChecksum = (text: string): string =>
  `${text}# Checksum: ${createHash('sha256').update(text).digest('hex').slice(0, 16)}\n`;

/** Returns whether a file is absent, or has nothing but what this command wrote. */
export const isGenerated = (file: string): boolean =>
  isWritable(file) &&
  (!existsSync(file) || read(file) === withChecksum(read(file).replace(/# Checksum: \w+\n$/, '')));

/** Returns what an override file records. The networks and the placement are not validated. */
export function readOverride(file: string) {
  const text = isGenerated(file) ? read(file) : '';
  const [, project, placement] = /^# Placement of ([\w-]+): (.*)/m.exec(text) ?? [];
  return {
    networks: text.match(/(?<=^ {2}")[\w.-]+(?=": \{ driver)/gm) ?? ([] as string[]),
    project,
    placement: placement?.split(' ') ?? [],
  };
}

const formatSection = (name: string, entries: string[]): string[] =>
  entries.length > 0 ? [`${name}:`, ...entries] : [];

function formatSplit(project: ComposeProject, { placement, host, services }: Split): string[] {
  const entries = Object.entries(project.services).flatMap(([name, { depends_on = {} }]) => {
    const remote = Object.keys(depends_on)
      .filter((other) => !services.includes(other))
      .map((other) => [other, { condition: 'service_started', required: false }]);
    const settings = [
      ...(services.includes(name) ? [] : [ELSEWHERE]),
      ...(remote.length > 0 ? [`depends_on: ${JSON.stringify(Object.fromEntries(remote))}`] : []),
    ];
    return settings.length > 0 ? `  "${name}": { ${settings.join(', ')} }` : [];
  });
  return [
    `# Placement of ${project.name}: ${placement}`,
    `include: [${markerPath(host)}]`,
    ...formatSection('services', entries),
  ];
}

/** Returns the override file of a project, and whether Compose finds it automatically. */
export function chooseOverride({ name, invocation }: Pick<ComposeProject, 'name' | 'invocation'>) {
  const { options, files, isExplicit, isListed } = invocation;
  const [base = '', override = base.replace(/\.ya?ml$/, '.override$&')] = files;
  // Compose finds only one override file automatically.
  if (!isListed && isGenerated(override)) return { file: override, isAutomatic: true };
  // A path from the project's own COMPOSE_FILE could lead anywhere.
  const sibling = isExplicit ? base : basename(base);
  // One file can serve several projects, each with its own placement.
  const infix = isExplicit && options.includes('-p') ? `.${name}.weave` : '.weave';
  return { file: sibling.replace(/(\.ya?ml)?$/, `${infix}$&`), isAutomatic: false };
}

/**
 * Writes the override file, and makes later Compose commands read it where possible. Returns
 * the options that they need, and a note for the user.
 */
export function writeOverride(project: ComposeProject, keys: string[], split: Split | null) {
  const { options, files, envFile, isExplicit } = project.invocation;
  const { file, isAutomatic } = chooseOverride(project);
  if (!isGenerated(file)) throw fail(sh`${file} is a link or has your own changes; rename it`);
  const body = joinLines([
    ...formatSection(
      'networks',
      keys.filter((key) => !project.networks[key]?.external).map(formatEntry),
    ),
    ...(split === null ? [] : formatSplit(project, split)),
  ]);
  if (body.trim() === '')
    return {
      changed: false,
      options: [...options, ...repeat('-f', files)],
      note: 'No override is needed.',
    };
  if (split !== null) {
    mkdirSync(COMPOSE_MARKER_DIR, { recursive: true });
    writeFileSync(markerPath(split.host), 'services: {}\n');
  }
  const text = withChecksum(HEADER + body);
  const changed = read(file) !== text;
  write(file, text, 'replace');

  const all = [...files.filter((each) => each !== file), file];
  if (!isExplicit && (isAutomatic || files.at(-1) === file))
    return { changed, options, note: sh`Wrote ${file}.` };
  // Other projects may share an environment file in another directory, and lack these files.
  const isOwn = isWritable(envFile) && realpathSync(dirname(envFile)) === process.cwd();
  // Compose would interpret other characters in the value, such as `$` and quotes.
  if (isExplicit || !isOwn || /[^\w ./:-]/.test(all.join(':'))) {
    const note = sh`Wrote ${file}. Always include it in -f or COMPOSE_FILE, or Compose moves the project back.`;
    return { changed, options: [...options, ...repeat('-f', all)], note };
  }
  // Appending preserves the file's mode and owner, and the last assignment wins.
  write(envFile, `\nCOMPOSE_FILE="${all.join(':')}"\n`, 'append');
  return { changed: true, options, note: sh`Wrote ${file}, and set COMPOSE_FILE in ${envFile}.` };
}
