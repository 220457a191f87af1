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
import { basename, dirname, join, resolve } from 'node:path';
import { SETTINGS_LABEL } from '../../lib/api/placement-endpoints.ts';
import { toProjectLabel } from '../../lib/core/compose-labels.ts';
import { isContainerId } from '../../lib/core/containers.ts';
import { DOCKER_GATEWAY_BRIDGE, type GatewayNetwork } from '../../lib/core/docker-gateway.ts';
import { sh } from '../../lib/core/shell.ts';
import { truncateText } from '../../lib/core/untrusted-text.ts';
import {
  type Build,
  chooseOverride,
  fail,
  hasPlacement,
  isGenerated,
  read,
  readOverride,
  repeat,
  splitOverride,
} from './override.ts';

export interface ComposeNetwork {
  /** The name in Docker, which normally starts with the project's. */
  readonly name: string;
  readonly external?: boolean;
  readonly driver?: string;
  readonly driver_opts?: Record<string, string>;
  readonly enable_ipv4?: boolean;
  readonly enable_ipv6?: boolean;
  readonly internal?: boolean;
  readonly labels?: Record<string, string>;
  readonly ipam?: {
    readonly driver?: string;
    readonly config?: readonly {
      readonly subnet?: string;
      readonly ip_range?: string;
      readonly gateway?: string;
      readonly aux_addresses?: Record<string, string>;
    }[];
  };
}

type ComposeVolume = Partial<Pick<ComposeNetwork, 'name' | 'driver' | 'driver_opts'>>;

/** Returns how many containers a service has on each of its hosts, unless `--scale` is given. */
export const countReplicas = (service: ComposeService | undefined): number =>
  service?.scale ?? service?.deploy?.replicas ?? 1;

export interface ComposeService {
  readonly build?: Build;
  readonly restart?: string;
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
  readonly networks?: Record<
    string,
    { readonly mac_address?: string; readonly gw_priority?: number } | null
  >;
}

interface ComposeConfig {
  readonly name: string;
  readonly networks?: Record<string, ComposeNetwork>;
  readonly services: Record<string, ComposeService>;
  readonly volumes?: Record<string, ComposeVolume>;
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
function docker(args: string[], input?: Buffer): string[] {
  const script = 'ulimit -d 1000000; exec timeout -s KILL 30 docker "$@"';
  const { status, stdout, stderr } = spawnSync('sh', ['-c', script, 'sh', ...args], {
    input: input ?? '',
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
  const query = (files: string[], args: string[], input?: Buffer) =>
    docker(['compose', ...options, ...repeat('-f', files), ...args], input);
  // Compose doubles each dollar sign, so that its output can be read again.
  const render = (files: string[], input?: Buffer) =>
    query(files, ['--profile=*', 'config', '--format=json'], input).join('').replaceAll('$$', '$');

  // Compose does not say which files it read, so repeat its search, and compare the results.
  const envFile = envFiles.at(-1) ?? process.env['COMPOSE_ENV_FILES']?.split(',').at(-1) ?? '.env';
  const isExplicit = givenFiles.length > 0 || !!process.env['COMPOSE_FILE'];
  const { list, separator } = readFileList(render);
  const listed = givenFiles.length > 0 ? givenFiles : list;
  const files =
    listed.length > 0
      ? listed
      : [BASE_FILES, OVERRIDE_FILES].flatMap((names) => names.find(existsSync) ?? []);
  // Our part is left out, because it may have been copied from another host.
  const override = files.find((file) => splitOverride(file).ours !== '');
  const input = Buffer.from(override === undefined ? '' : splitOverride(override).own, 'latin1');
  const ownFiles = files.flatMap((file) => {
    if (file !== override) return file;
    return /^\s*[^\s#]/m.test(input.toString()) ? '-' : [];
  });
  const edited = files.find((file) => hasPlacement(splitOverride(file).own));
  if (edited !== undefined)
    throw fail(
      sh`what 'weave compose' wrote in ${edited} has been edited; keep your changes, and delete the rest of that section`,
    );
  const config = render(ownFiles, input);
  if (ownFiles.length === 0 || (override === undefined && render(givenFiles) !== config))
    throw fail("cannot find the project's files; run this in its directory, or pass them with -f");

  const { name, services, networks = {}, volumes = {} } = JSON.parse(config) as ComposeConfig;
  const invalid = [
    ...Object.keys(services),
    ...Object.entries(networks).flatMap(([key, network]) => [key, network.name]),
  ].find((each) => !NAME.test(each));
  if (invalid !== undefined)
    throw fail(sh`cannot use the name ${invalid}; use letters, digits and _.-, and no leading -`);

  const invocation = {
    options,
    files,
    envFile,
    separator,
    isExplicit,
    isListed: listed.length > 0,
  };
  const { file } = chooseOverride({ name, invocation });
  const recorded = readOverride(file);
  if ((recorded.project ?? name) !== name)
    throw fail(
      sh`${file} places the project ${recorded.project ?? ''}, not ${name}; use the same project name on every host, and one directory for each project`,
    );

  const all = listContainers();
  const containers = all.filter((each) => each.project === name && each.service in services);
  // Recreating a container without one of its files would silently drop settings.
  const known = [...files, ...envFiles, envFile, '.env']
    .filter(existsSync)
    .map((file) => realpathSync(file));
  const isKnown = (file: string) => known.includes(realpathSync(file));
  const mismatch =
    containers.length > 0 || givenName
      ? containers.find((each) => !each.files.every((file) => isKnown(file) || isGenerated(file)))
      : all.find((each) => each.project !== name && each.files.some(isKnown));
  if (mismatch)
    throw fail(
      `${mismatch.name} was started as project ${mismatch.project} from ${mismatch.files.join(', ')}; pass the same options, as in '${sh`weave compose -p ${mismatch.project ?? ''} ${mismatch.listOptions()}`}'. If that is another project, give one of the two its own 'name:'`,
    );

  return {
    name,
    /** The name by which the router knows the project. */
    label: toProjectLabel(name),
    services,
    networks,
    volumes: resolveVolumes(volumes),
    toRealPath,
    paths: listSpellings(files[0] ?? '', containers),
    /** What an earlier run wrote. */
    recorded,
    containers: inspectContainers(containers),
    /** The containers that `docker compose stop` leaves alone. */
    outsiders: all.filter((each) => !containers.includes(each)),
    enabledServices: query(ownFiles, ['config', '--services'], input).sort(),
    existingNetworks: listNetworks(),
    invocation,
  };
}

/** Asks Compose for `COMPOSE_FILE`, which it may take from an environment file. */
function readFileList(render: (files: string[], input: Buffer) => string) {
  const labels = { list: `$\{COMPOSE_FILE:-}`, separator: `$\{COMPOSE_PATH_SEPARATOR:-:}` };
  const probe = { name: 'probe', services: { probe: { image: 'probe', labels } } };
  const config = JSON.parse(render(['-'], Buffer.from(JSON.stringify(probe)))) as typeof probe;
  const { list, separator } = config.services.probe.labels;
  return { list: list.split(separator).filter(Boolean), separator };
}

/**
 * Returns the paths that Compose may record for a file. It keeps the links in `$PWD`, which `sudo`
 * does not pass on, so the paths in the existing containers' labels count too.
 */
export function listSpellings(
  file: string,
  containers: readonly { readonly files: readonly string[] }[],
): string[] {
  const real = toRealPath(resolve(file));
  const typed = resolve(process.env['PWD'] ?? '.', file);
  const candidates = [real, resolve(file), typed, ...containers.flatMap(({ files }) => files)];
  return [...new Set(candidates)].filter((path) => toRealPath(path) === real);
}

/** Resolves the links in a path, whose end may not exist yet. */
const toRealPath = (path: string): string =>
  existsSync(path) ? realpathSync(path) : join(toRealPath(dirname(path)), basename(path));

/** Returns the rows of a Docker command, with one value for each template expression. */
const queryRows = <Row>(args: string[], fields: string[]): Row[] =>
  // An image can set labels, and an unescaped newline in one would forge a row.
  docker([...args, `--format=[${fields.map((field) => `{{json (${field})}}`)}]`]).map(
    (line) => JSON.parse(line) as Row,
  );

/** An existing volume keeps its options, whatever the project says. */
function resolveVolumes(volumes: Record<string, ComposeVolume>): Record<string, ComposeVolume> {
  const resolved = { ...volumes };
  const wanted = Object.values(volumes).map(({ name }) => name);
  const existing = docker(['volume', 'ls', '-q']).filter((name) => wanted.includes(name));
  const rows =
    existing.length === 0
      ? []
      : queryRows<[string, string, Record<string, string> | null]>(
          ['volume', 'inspect', ...existing],
          ['.Name', '.Driver', '.Options'],
        );
  for (const [name, driver, options] of rows) {
    for (const key of Object.keys(volumes).filter((each) => volumes[each]?.name === name))
      resolved[key] = { name, driver, driver_opts: options ?? {} };
  }
  return resolved;
}

/** Returns the existing networks by name. `owner` is empty if Compose did not create one. */
function listNetworks() {
  const labels = ['com.docker.compose.project', SETTINGS_LABEL].map((each) => `.Label "${each}"`);
  const fields = ['.Name', '.ID', '.Driver', '.IPv6', ...labels];
  return new Map(
    queryRows<string[]>(['network', 'ls', '--no-trunc'], fields).map(
      ([name, id, driver, ipv6, owner, settings]) =>
        [name, { id, driver, hasIpv6: ipv6 === 'true', owner, settings }] as const,
    ),
  );
}

/**
 * Returns the gateway network, or null if there is none. `blockers` lists those of its containers
 * that cannot be restarted, because they were started with `--rm` or belong to a swarm.
 */
export function readGateway() {
  if (!listNetworks().has(DOCKER_GATEWAY_BRIDGE)) return null;
  const [network] = JSON.parse(docker(['network', 'inspect', DOCKER_GATEWAY_BRIDGE]).join('')) as [
    GatewayNetwork & { EnableIPv6: boolean; Containers: object | null },
  ];
  const ids = network.EnableIPv6 ? [] : Object.keys(network.Containers ?? {});
  const inspected = ids.filter(isContainerId);
  const rows =
    inspected.length === 0
      ? []
      : queryRows<[string, boolean]>(
          ['container', 'inspect', ...inspected],
          ['.Name', '.HostConfig.AutoRemove'],
        );
  const blockers = [
    ...rows.flatMap(([name, isRemoved]) => (isRemoved ? name.slice(1) : [])),
    ...ids.filter((id) => !isContainerId(id)),
  ];
  return { network, users: rows.map(([name]) => name.slice(1)), blockers };
}

function listContainers() {
  const labels = [
    'project',
    'service',
    'oneoff',
    'project.config_files',
    'project.environment_file',
  ];
  const fields = [
    ...['.Names', '.State', '.Networks', '.Mounts'],
    ...labels.map((label) => `.Label "com.docker.compose.${label}"`),
  ];
  return queryRows<string[]>(['ps', '-a', '--no-trunc'], fields).map((row) => {
    const [name = '', state, networks = '', mounts = '', project, service = '', oneOff, ...files] =
      row;
    const [composeFiles = [], envFiles = []] = files.map((list) =>
      list.split(',').filter(existsSync),
    );
    return {
      name,
      project,
      service: oneOff === 'False' ? service : '',
      isRunning: state !== 'exited' && state !== 'created',
      networks: networks.split(','),
      volumes: mounts.split(',').filter((each) => NAME.test(each)),
      files: [...composeFiles, ...envFiles],
      /** Returns the options that name those files, without any that `weave compose` wrote. */
      listOptions: () => [
        ...repeat(
          '-f',
          composeFiles.filter((file) => !isGenerated(file)),
        ),
        ...repeat('--env-file', envFiles),
      ],
    };
  });
}

/** Adds what the listing of containers lacks. */
function inspectContainers(listed: ReturnType<typeof listContainers>) {
  const rows =
    listed.length === 0
      ? []
      : queryRows<[string, Record<string, { NetworkID: string }> | null]>(
          ['container', 'inspect', ...listed.map(({ name }) => name)],
          ['.HostConfig.RestartPolicy.Name', '.NetworkSettings.Networks'],
        );
  return listed.map((container, at) => {
    const [policy = '', networks] = rows[at] ?? [];
    return {
      ...container,
      restarts: !['', 'no'].includes(policy),
      /** The IDs of its networks, by name. An ID is empty until the container has run. */
      networkIds: new Map(
        Object.entries(networks ?? {}).map(([name, { NetworkID }]) => [name, NetworkID]),
      ),
    };
  });
}
