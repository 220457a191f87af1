/**
 * Reads the Compose project in the working directory through the `docker` command. The resolved
 * configuration contains secrets, so only its names are printed.
 *
 * This runs as root, and the project's author may be hostile. Names must match a grammar. Reading
 * is not confined: Compose opens any file that the project names, and its errors may quote that
 * file. Only a `.env` that leads out of the project is refused.
 */

import { spawnSync } from 'node:child_process';
import { existsSync, realpathSync } from 'node:fs';
import { parseEnv } from 'node:util';
import { sh } from '../../lib/core/shell.js';
import { truncateText } from '../../lib/core/untrusted-text.js';
import {
  chooseOverride,
  ELSEWHERE_PROFILE,
  fail,
  isGenerated,
  read,
  readOverride,
  repeat,
} from './compose-override.js';

export interface ComposeNetwork {
  /** The name in Docker, which normally starts with the project's. */
  readonly name: string;
  readonly external?: boolean;
  readonly driver?: string;
  readonly driver_opts?: Record<string, string>;
  readonly enable_ipv6?: boolean;
  readonly ipam?: { readonly driver?: string; readonly config?: unknown };
}

export interface ComposeService {
  readonly scale?: number;
  readonly deploy?: { readonly replicas?: number };
  readonly depends_on?: Record<string, { readonly condition: string }>;
  readonly network_mode?: string;
  readonly ipc?: string;
  readonly pid?: string;
  readonly links?: readonly string[];
  readonly volumes_from?: readonly string[];
  readonly volumes?: readonly {
    type: string;
    source?: string;
    target?: string;
    read_only?: boolean;
  }[];
  readonly labels?: Record<string, string>;
  readonly privileged?: boolean;
  readonly cap_add?: readonly string[];
  readonly ports?: readonly { readonly host_ip?: string }[];
  readonly mac_address?: string;
  readonly networks?: Record<string, { readonly mac_address?: string } | null>;
}

interface ComposeConfig {
  readonly name: string;
  readonly networks?: Record<string, ComposeNetwork>;
  readonly services: Record<string, ComposeService>;
  readonly volumes?: Record<string, Pick<ComposeNetwork, 'driver' | 'driver_opts'>>;
}

export type ComposeProject = ReturnType<typeof readProject>;

/** The files that Compose looks for, in order. Source: compose-go, cli/options.go. */
const BASE_FILES = ['compose.yaml', 'compose.yml', 'docker-compose.yml', 'docker-compose.yaml'];
const OVERRIDE_FILES = ['compose', 'docker-compose'].flatMap((stem) => [
  `${stem}.override.yml`,
  `${stem}.override.yaml`,
]);
/** Matches a name that means nothing to YAML or a shell, and that is not an option. */
const NAME = /^[\w.][\w.-]*$/;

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

  // Compose does not say which files it read, so repeat its search, and compare the results.
  const envFile = envFiles.at(-1) ?? '.env';
  const explicit = givenFiles.join(':') || process.env['COMPOSE_FILE'];
  const listed = explicit || (parseEnv(read(envFile)) as NodeJS.ProcessEnv)['COMPOSE_FILE'];
  const files = listed
    ? listed.split(':')
    : [BASE_FILES, OVERRIDE_FILES].flatMap((names) => names.find(existsSync) ?? []);
  // Our override is left out, because it may have been copied from another host.
  const override = files.find((file) => existsSync(file) && isGenerated(file));
  const ownFiles = files.filter((file) => file !== override);
  const config = render(ownFiles);
  if (ownFiles.length === 0 || (override === undefined && render(givenFiles) !== config))
    throw fail("cannot find the project's files; run this in its directory, or pass them with -f");
  if (config.includes(`"${ELSEWHERE_PROFILE}"`))
    throw fail(
      "a file that 'weave compose' wrote has been edited; move your changes to another file, and delete it",
    );

  const { name, services, networks = {}, volumes = {} } = JSON.parse(config) as ComposeConfig;
  const invalid = [
    ...Object.keys(services),
    ...Object.entries(networks).flatMap(([key, network]) => [key, network.name]),
  ].find((each) => !NAME.test(each));
  if (invalid !== undefined)
    throw fail(sh`cannot use the name ${invalid}; use letters, digits and _.-, and no leading -`);

  const invocation = { options, files, envFile, isExplicit: !!explicit, isListed: !!listed };
  const { file } = chooseOverride({ name, invocation });
  const recorded = readOverride(file);
  if ((recorded.project ?? name) !== name)
    throw fail(
      sh`${file} places the project ${recorded.project ?? ''}, not ${name}; use the same project name on every host, and one directory for each project`,
    );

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
    volumes,
    /** What an earlier run wrote. */
    recorded,
    containers,
    /** The containers that `docker compose stop` leaves alone. */
    outsiders: all.filter((each) => !containers.includes(each)),
    enabledServices: query(ownFiles, 'config', '--services').sort(),
    /** The drivers of the existing networks, by name. */
    drivers: mapNetworks('.Driver'),
    /** The project that created each existing network, or an empty string if Compose did not. */
    owners: mapNetworks('.Label "com.docker.compose.project"'),
    /** The existing networks that have IPv6, even if the Compose file does not say so. */
    ipv6Networks: docker('network', 'ls', '--format={{if eq .IPv6 "true"}}{{.Name}}{{end}}'),
    invocation,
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
  const format = `[{{json .Names}},{{json .State}},{{json .Networks}},{{json .Mounts}}${labels}]`;
  return docker('ps', '-a', '--no-trunc', `--format=${format}`).map((line) => {
    const [name = '', state, networks = '', mounts = '', project, service = '', oneOff, ...files] =
      JSON.parse(line) as string[];
    return {
      name,
      project,
      service: oneOff === 'False' ? service : '',
      isRunning: state !== 'exited' && state !== 'created',
      networks: networks.split(','),
      volumes: mounts.split(',').filter((each) => NAME.test(each)),
      files: files.join().split(',').filter(existsSync),
    };
  });
}
