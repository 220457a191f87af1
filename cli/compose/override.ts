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
import { COMPOSE_MARKER_DIR } from '../../lib/api/host-resource-names.ts';
import { formatPlaces, type HeldNetwork, type Place } from '../../lib/api/placement-endpoints.ts';
import { sh } from '../../lib/core/shell.ts';
import { truncateText } from '../../lib/core/untrusted-text.ts';
import { CliCommandError, joinLines } from '../command-interface.ts';

export interface Build {
  readonly additional_contexts?: Record<string, string>;
}

/** The parts of a project that its override depends on. */
interface ComposeProject {
  readonly name: string;
  readonly services: Record<
    string,
    { readonly depends_on?: object; readonly build?: Build; readonly networks?: object }
  >;
  readonly networks: Record<string, { readonly name: string; readonly external?: boolean }>;
  readonly invocation: {
    /** The `-p` and `--env-file` options. */
    readonly options: string[];
    readonly files: string[];
    readonly envFile: string;
    /** What separates the files in `COMPOSE_FILE`. */
    readonly separator: string;
    /** Whether the user listed the files with `-f` or in the environment. */
    readonly isExplicit: boolean;
    /** Whether the files were listed in any way, which includes `.env`. */
    readonly isListed: boolean;
  };
}

/** One host's part of a placement. */
export interface Split {
  readonly places: readonly Place[];
  readonly host: string;
  /** The services that run on this host. */
  readonly services: readonly string[];
}

/** A bridge that keeps a service's published ports and default route. */
export interface Uplink {
  readonly service: string;
  readonly name: string;
  readonly priority: number;
  /** Null if the bridge needs no IPv6. */
  readonly ipv6Subnet: string | null;
}

export interface Override {
  /** The keys of the networks that are on Weave Net. */
  readonly moved: readonly string[];
  /** The networks that the router creates, including stand-ins for some that have not moved. */
  readonly held: ReadonlyMap<string, HeldNetwork>;
  readonly uplinks: readonly Uplink[];
  readonly split: Split | null;
}

const HEADER = "# Written by 'weave compose'.\n";
/** Matches our YAML document at the end of a file. An editor may have added a byte-order mark. */
const OUR_DOCUMENT = /^(?:(.*\n)---\r?\n|\xef\xbb\xbf|)(# Written by 'weave compose'\.\r?\n.*)/s;
/**
 * The settings of a service that runs elsewhere. The profile hides it from `up`, `pull` and `logs`,
 * and spares its old container. The scale applies if the user names the service or every profile.
 * Compose requires `scale` and `replicas` to agree.
 */
const HIDDEN = 'profiles: !override [on-another-host]';
const NO_REPLICAS = 'scale: 0, deploy: { replicas: 0 }';
/**
 * A mount whose source never exists, so Docker refuses to create the container. It is for a service
 * that the plugin cannot refuse, because it has no network on Weave Net.
 */
const NO_START = `volumes: [{ type: bind, source: ${COMPOSE_MARKER_DIR}/this-service-is-placed-on-another-host, target: /.weave-placement, bind: { create_host_path: false } }]`;
const MARKER_SUFFIX = '.run-weave-compose-on-this-host.yaml';

/**
 * Returns a file that exists only on this host. The override includes it, so Compose refuses a copy
 * on any other host before it changes anything. Its error shows only the path.
 */
const markerPath = (host: string): string =>
  `${COMPOSE_MARKER_DIR}/placed-for-${host}${MARKER_SUFFIX}`;

/** The message may quote the project, so it is kept to one line, which cannot imitate advice. */
export const fail = (message: string) =>
  new CliCommandError(truncateText(message, 1000).replace(/\s+/g, ' '));
export const repeat = (option: string, values: string[]) =>
  values.flatMap((value) => [option, value]);

/**
 * Returns a file's bytes as Latin-1, or nothing if the file is absent or implausible. `.env` may be the
 * directory of a Python environment. FIFOs, devices and files in /proc, which can block, have a
 * size of zero.
 */
export function read(path: string): string {
  const stats = statSync(path, { throwIfNoEntry: false });
  return stats?.isFile() && stats.size > 0 && stats.size < 1e6 ? readFileSync(path, 'latin1') : '';
}

/** Returns whether a file is absent, or is a regular file that has no other name. */
function isWritable(path: string, stats = lstatSync(path, { throwIfNoEntry: false })): boolean {
  return stats === undefined || (stats.isFile() && stats.nlink === 1);
}

/**
 * Writes a file, and checks it again once it is open, because another user may have swapped it. A
 * new file in the working directory belongs to that directory's owner.
 * @param keptBytes How much of the file stays. The default is all of it.
 */
function write(path: string, text: string, keptBytes?: number): void {
  const { O_WRONLY, O_APPEND, O_NOFOLLOW, O_NONBLOCK } = constants;
  const isNew = !existsSync(path);
  using stack = new DisposableStack();
  const fd = stack.adopt(
    openSync(path, isNew ? 'wx' : O_WRONLY | O_APPEND | O_NOFOLLOW | O_NONBLOCK),
    closeSync,
  );
  if (!isWritable(path, fstatSync(fd))) throw fail(sh`${path} was replaced; try again`);
  const { uid, gid } = statSync('.');
  if (isNew && dirname(path) === '.' && process.geteuid?.() === 0) fchownSync(fd, uid, gid);
  if (keptBytes !== undefined) ftruncateSync(fd, keptBytes);
  writeFileSync(fd, text);
}

const withChecksum = (text: string): string =>
  `${text}# Checksum: ${createHash('sha256').update(text).digest('hex').slice(0, 16)}\n`;

/** Splits a file into the user's part and ours. Our part counts as the user's once it is edited. */
export function splitOverride(file: string): { own: string; ours: string } {
  const text = read(file);
  const [, own = '', found = ''] = OUR_DOCUMENT.exec(text) ?? [];
  const ours = found.replaceAll('\r\n', '\n');
  const isIntact = ours === withChecksum(ours.replace(/# Checksum: \w+\n$/, ''));
  return isIntact && isWritable(file) ? { own, ours } : { own: text, ours: '' };
}

/** Returns whether a file is absent, or has nothing but what this command wrote. */
export function isGenerated(file: string): boolean {
  const { own, ours } = splitOverride(file);
  return isWritable(file) && (!existsSync(file) || (own === '' && ours !== ''));
}

/** Returns whether text that is not ours, or no longer, still has a placement in it. */
export const hasPlacement = (text: string): boolean => text.includes(MARKER_SUFFIX);

/** Returns what an override file records. The networks and the placement are not validated. */
export function readOverride(file: string) {
  const text = splitOverride(file).ours;
  const [, project, placement] = /^# Placement of ([\w-]+): (.*)/m.exec(text) ?? [];
  return {
    networks: text.match(/(?<=^ {2}")[\w.-]+(?=": \{ (driver|external))/gm) ?? ([] as string[]),
    project,
    placement: placement?.split(' ') ?? [],
  };
}

/** Lists the services from whose images the given ones are built, directly or not. */
export function listBaseImages({ services }: ComposeProject, names: readonly string[]): string[] {
  const bases = new Set<string>();
  for (const queue = [...names]; queue.length > 0;) {
    for (const context of Object.values(
      services[queue.pop() ?? '']?.build?.additional_contexts ?? {},
    )) {
      const base = /^service:(.*)/.exec(context)?.[1];
      if (base !== undefined && !bases.has(base) && bases.add(base)) queue.push(base);
    }
  }
  return [...bases];
}

const formatSection = (name: string, entries: string[]): string[] =>
  entries.length > 0 ? [`${name}:`, ...entries] : [];

function formatOverride(
  project: ComposeProject,
  { moved, held, uplinks, split }: Override,
): string {
  const { name: projectName } = project;
  // With `-p OTHER`, the containers must not join this project's networks.
  const formatName = (name: string): string =>
    `name: "${name.startsWith(`${projectName}_`) ? `$\{COMPOSE_PROJECT_NAME}${name.slice(projectName.length)}` : name}"`;
  const networks = moved.flatMap((key) => {
    const { name = key, external } = project.networks[key] ?? {};
    if (external) return [];
    if (!held.has(key)) return `  "${key}": { driver: weavemesh, ipam: { driver: weavemesh } }`;
    return `  "${key}": { external: true${name === `${projectName}_${key}` ? `, ${formatName(name)}` : ''} }`;
  });
  // The name comes first, so that `readOverride` does not take these for moved networks.
  const idle = [...held].flatMap(([key, { Name }]) =>
    moved.includes(key) ? [] : `  "${key}": { ${formatName(Name)}, external: true }`,
  );
  const isLocal = (service: string): boolean => split?.services.includes(service) ?? true;
  // Compose cannot build from a service that a profile hides.
  const bases = listBaseImages(project, split?.services ?? []);
  const services = Object.entries(project.services).flatMap(([name, service]) => {
    const { depends_on = {}, networks: own = {} } = service;
    const usesPlugin = Object.keys(own).some((key) => moved.includes(key) || held.has(key));
    const remote = Object.keys(depends_on)
      .filter((other) => !isLocal(other))
      .map((other) => [other, { condition: 'service_started', required: false }]);
    const priority = uplinks.find((each) => each.service === name)?.priority;
    const settings = [
      ...(isLocal(name) || bases.includes(name) ? [] : [HIDDEN]),
      ...(isLocal(name) ? [] : [NO_REPLICAS]),
      ...(isLocal(name) || usesPlugin ? [] : [NO_START]),
      ...(remote.length > 0 ? [`depends_on: ${JSON.stringify(Object.fromEntries(remote))}`] : []),
      ...(priority === undefined
        ? []
        : [`networks: { "uplink-of-${name}": {${priority ? ` gw_priority: ${priority} ` : ''}} }`]),
    ];
    return settings.length > 0 ? `  "${name}": { ${settings.join(', ')} }` : [];
  });
  return joinLines([
    ...formatSection('networks', [
      ...networks,
      ...idle,
      ...uplinks.map(({ service, name, ipv6Subnet }) => {
        const ipv6 = `, enable_ipv6: true, ipam: { config: [{ subnet: "${ipv6Subnet}" }] }`;
        return `  "uplink-of-${service}": { ${formatName(name)}${ipv6Subnet === null ? '' : ipv6} }`;
      }),
    ]),
    ...(split === null
      ? []
      : [
          `# Placement of ${projectName}: ${formatPlaces(split.places).join(' ')}`,
          `include: [${markerPath(split.host)}]`,
        ]),
    ...formatSection('services', services),
  ]);
}

/** Returns whether our document can follow the text of a file, which must not be UTF-16. */
function canExtend(file: string): boolean {
  const size = lstatSync(file, { throwIfNoEntry: false })?.size ?? 0;
  return isWritable(file) && read(file).length === size && !read(file).includes('\0');
}

/** Returns the override file of a project, and whether Compose finds it automatically. */
export function chooseOverride({ name, invocation }: Pick<ComposeProject, 'name' | 'invocation'>) {
  const { options, files, isExplicit, isListed } = invocation;
  const [base = '', override = base.replace(/\.ya?ml$/, '.override$&')] = files;
  // Compose finds only one override file automatically, but it merges every document in that file.
  if (!isListed && canExtend(override)) return { file: override, isAutomatic: true };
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
export function writeOverride(project: ComposeProject, override: Override) {
  const { options, files, envFile, separator, isExplicit } = project.invocation;
  const { file, isAutomatic } = chooseOverride(project);
  if (!isAutomatic && !isGenerated(file))
    throw fail(sh`${file} is a link or has your own changes; rename it`);
  const { split } = override;
  const body = formatOverride(project, override);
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
  const { own, ours } = splitOverride(file);
  const changed = ours !== text;
  const divider = own.endsWith('\n') ? '---\n' : '\n---\n';
  if (changed) write(file, (own && divider) + text, own.length);

  const all = [...files.filter((each) => each !== file), file];
  if (!isExplicit && (isAutomatic || files.at(-1) === file))
    return { changed, options, note: own ? sh`Added a section to ${file}.` : sh`Wrote ${file}.` };
  // Other projects may share an environment file in another directory, and lack these files.
  const isOwn = isWritable(envFile) && realpathSync(dirname(envFile)) === process.cwd();
  // Compose would interpret other characters in the value, such as `$` and quotes.
  if (isExplicit || !isOwn || /[^\w ./:;,-]/.test(all.join(separator))) {
    const note = sh`Wrote ${file}. Always include it in -f or COMPOSE_FILE.`;
    return { changed, options: [...options, ...repeat('-f', all)], note };
  }
  // Appending preserves the file's mode and owner, and the last assignment wins.
  write(envFile, `\nCOMPOSE_FILE="${all.join(separator)}"\n`);
  return { changed: true, options, note: sh`Wrote ${file}, and set COMPOSE_FILE in ${envFile}.` };
}
