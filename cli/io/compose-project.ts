/**
 * Reads the Compose project in the working directory through the `docker` command, and writes its
 * override file. The resolved configuration contains secrets, so only its names are printed.
 *
 * This runs as root, and the project's author may be hostile. Names must match a grammar, no file is
 * written through a link, and the project cannot choose the directory that is written to. Reading
 * is not confined: Compose opens any file that the project names, and its errors may quote that
 * file. Only a `.env` that leads out of the project is refused.
 */

import { spawnSync } from 'node:child_process';
import {
  closeSync,
  constants,
  existsSync,
  fchownSync,
  fstatSync,
  ftruncateSync,
  lstatSync,
  openSync,
  readFileSync,
  realpathSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { basename, dirname } from 'node:path';
import { parseEnv } from 'node:util';
import { sh } from '../../lib/core/shell.js';
import { truncateText } from '../../lib/core/untrusted-text.js';
import { CliCommandError, joinLines } from '../command-interface.js';

export interface ComposeNetwork {
  /** The name in Docker, which normally starts with the project's. */
  readonly name: string;
  readonly external?: boolean;
  readonly driver?: string;
  readonly driver_opts?: Record<string, string>;
  readonly enable_ipv6?: boolean;
  readonly ipam?: { readonly driver?: string; readonly config?: unknown };
}

interface ComposeService {
  readonly scale?: number;
  readonly deploy?: { readonly replicas?: number };
  readonly depends_on?: Record<string, { readonly condition: string }>;
  readonly network_mode?: string;
  readonly ports?: readonly { readonly host_ip?: string }[];
  readonly mac_address?: string;
  readonly networks?: Record<string, { readonly mac_address?: string } | null>;
}

interface ComposeConfig {
  readonly name: string;
  readonly networks?: Record<string, ComposeNetwork>;
  readonly services: Record<string, ComposeService>;
}

export type ComposeProject = ReturnType<typeof readProject>;

/** The files that Compose looks for, in order. Source: compose-go, cli/options.go. */
const BASE_FILES = ['compose.yaml', 'compose.yml', 'docker-compose.yml', 'docker-compose.yaml'];
const OVERRIDE_FILES = ['compose', 'docker-compose'].flatMap((stem) => [
  `${stem}.override.yml`,
  `${stem}.override.yaml`,
]);
const HEADER = "# Written by 'weave compose'.\nnetworks:\n";
const formatEntry = (key = '') => `  "${key}": { driver: weavemesh, ipam: { driver: weavemesh } }`;
/** Matches a name that means nothing to YAML or a shell, and that is not an option. */
const NAME = /^[\w.][\w.-]*$/;

/** The message may quote the project, so it is kept to one line, which cannot imitate advice. */
const fail = (message: string) =>
  new CliCommandError(truncateText(message, 1000).replace(/\s+/g, ' '));
const repeat = (option: string, values: string[]) => values.flatMap((value) => [option, value]);

/**
 * Returns a file's text, or nothing if the file is absent or implausible. `.env` may be the directory
 * of a Python environment. FIFOs, devices and files in /proc, which can block, have a size of zero.
 */
function read(path: string): string {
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

/**
 * Runs `docker`, and returns the lines of its output. Compose reads every file that a project names,
 * even a FIFO or /dev/zero, so it gets 30 s and 1 GB. Unless the user's environment says otherwise,
 * it may not fetch a remote `include`, which runs Git or unpacks an archive as root.
 */
function docker(...args: string[]): string[] {
  const script = 'ulimit -d 1000000; exec timeout -s KILL 30 docker "$@"';
  const { status, stdout, stderr } = spawnSync('sh', ['-c', script, 'sh', ...args], {
    encoding: 'utf8',
    maxBuffer: Infinity,
    env: {
      COMPOSE_EXPERIMENTAL_GIT_REMOTE: 'false',
      COMPOSE_EXPERIMENTAL_OCI_REMOTE: 'false',
      ...process.env,
    },
  });
  if (status === 0) return stdout.split('\n').filter(Boolean);
  // A project can choose the text of an error, for example with `${NAME:?text}`.
  const quoted = JSON.stringify(truncateText(stderr?.trim().replace(/\s+/g, ' ') ?? '', 450));
  const reason = stderr
    ? `its message, which may come from the project, was ${quoted}`
    : 'it did not finish';
  throw fail(`docker ${args[0]} failed: ${reason}`);
}

/** @throws {CliCommandError} If the arguments do not describe the project as it was started. */
export function readProject(givenFiles: string[], envFiles: string[], givenName?: string) {
  const usesDefaultEnv = envFiles.length === 0 && read('.env') !== '';
  if (usesDefaultEnv && !realpathSync('.env').startsWith(`${process.cwd()}/`))
    throw fail(
      '.env is a link to a file outside the project; if you trust that, add --env-file .env',
    );
  const options = [...repeat('--env-file', envFiles), ...(givenName ? ['-p', givenName] : [])];
  const query = (files: string[], ...args: string[]) =>
    docker('compose', ...options, ...repeat('-f', files), ...args);
  const render = (files: string[]) =>
    query(files, '--profile=*', 'config', '--format=json').join('');
  const config = render(givenFiles);
  const { name, services, networks = {} } = JSON.parse(config) as ComposeConfig;
  const invalid = [
    ...Object.keys(services),
    ...Object.entries(networks).flatMap(([key, network]) => [key, network.name]),
  ].find((each) => !NAME.test(each));
  if (invalid !== undefined)
    throw fail(sh`cannot use the name ${invalid}; use letters, digits and _.-, and no leading -`);

  // Compose does not say which files it read, so repeat its search, and compare the results.
  const envFile = envFiles.at(-1) ?? '.env';
  const explicit = givenFiles.join(':') || process.env['COMPOSE_FILE'];
  const listed = explicit || (parseEnv(read(envFile)) as NodeJS.ProcessEnv)['COMPOSE_FILE'];
  const files = listed
    ? listed.split(':')
    : [BASE_FILES, OVERRIDE_FILES].flatMap((names) => names.find(existsSync) ?? []);
  if (files.length === 0 || render(files) !== config)
    throw fail("cannot find the project's files; run this in its directory, or pass them with -f");

  const all = listContainers();
  const containers = all.filter((each) => each.project === name && each.service in services);
  // Recreating a container without one of its files would silently drop settings.
  const known = [...files, ...envFiles, '.env']
    .filter(existsSync)
    .map((file) => realpathSync(file));
  const isKnown = (file: string) => known.includes(realpathSync(file));
  const mismatch =
    containers.length > 0 || givenName
      ? containers.find((each) => !each.files.every((file) => isKnown(file) || isGenerated(file)))
      : all.find((each) => each.project !== name && each.files.some(isKnown));
  if (mismatch)
    throw fail(
      `${mismatch.name} was started as project ${mismatch.project} from ${mismatch.files.join(', ')}; pass the same -p, -f and --env-file options`,
    );

  const mapNetworks = (field: string) =>
    new Map(
      docker('network', 'ls', `--format={{.Name}}\t{{${field}}}`).map(
        (line) => line.split('\t') as [string, string],
      ),
    );
  return {
    name,
    services,
    networks,
    containers,
    /** The containers that `docker compose stop` leaves alone. */
    outsiders: all.filter((each) => !containers.includes(each)),
    enabledServices: query(givenFiles, 'config', '--services').sort(),
    /** The drivers of the existing networks, by name. */
    drivers: mapNetworks('.Driver'),
    /** The project that created each existing network, or an empty string if Compose did not. */
    owners: mapNetworks('.Label "com.docker.compose.project"'),
    /** The existing networks that have IPv6, even if the Compose file does not say so. */
    ipv6Networks: docker('network', 'ls', '--format={{if eq .IPv6 "true"}}{{.Name}}{{end}}'),
    invocation: { options, files, envFile, isExplicit: !!explicit, isListed: !!listed },
  };
}

function listContainers() {
  const labels = [
    'project',
    'service',
    'oneoff',
    'project.config_files',
    'project.environment_file',
  ]
    .map((label) => `,{{json (.Label "com.docker.compose.${label}")}}`)
    .join('');
  // An image can set these labels, and an unescaped newline in one would forge a container.
  const format = `[{{json .Names}},{{json .State}},{{json .Networks}}${labels}]`;
  return docker('ps', '-a', `--format=${format}`).map((line) => {
    const [name = '', state, networks = '', project, service = '', oneOff, ...files] = JSON.parse(
      line,
    ) as string[];
    return {
      name,
      project,
      service: oneOff === 'False' ? service : '',
      isRunning: state !== 'exited' && state !== 'created',
      networks: networks.split(','),
      files: files.join().split(',').filter(existsSync),
    };
  });
}

/** Returns the lines of an override file that set a network's drivers. */
const readEntries = (file: string): string[] =>
  read(file)
    .split('\n')
    .filter((line) => line === formatEntry(/"([\w.-]+)"/.exec(line)?.[1]));

/** Returns whether a file is absent, or has nothing but what this command writes. */
const isGenerated = (file: string): boolean =>
  isWritable(file) && (!existsSync(file) || read(file) === HEADER + joinLines(readEntries(file)));

/**
 * Adds networks to the override file, and makes later Compose commands read it where possible.
 * Returns the options that they need, and a note for the user.
 */
export function writeOverride({ invocation, networks }: ComposeProject, keys: string[]) {
  const { options, files, envFile, isExplicit, isListed } = invocation;
  const [base = '', override = base.replace(/\.ya?ml$/, '.override$&')] = files;
  // Compose finds only one override file automatically.
  const isAutomatic = !isListed && isGenerated(override);
  // A path from the project's own COMPOSE_FILE could lead anywhere.
  const sibling = isExplicit ? base : basename(base);
  const file = isAutomatic ? override : sibling.replace(/(\.ya?ml)?$/, '.weave$&');
  if (!isGenerated(file)) throw fail(sh`${file} is a link or has your own changes; rename it`);
  const added = keys.filter((key) => !networks[key]?.external).map(formatEntry);
  const entries = [...new Set([...readEntries(file), ...added])];
  if (entries.length === 0)
    return {
      changed: false,
      options: [...options, ...repeat('-f', files)],
      note: 'No override is needed.',
    };
  const text = HEADER + joinLines(entries);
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
