/** Selects the Docker engine that a test runs, and installs it on first use. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { buildContainerd } from '../cluster/programs.ts';
import { installFromCondaForge, installFromDebian, installFromGoModule } from '../conda-forge.ts';
import { runSync } from '../shell.ts';

/** `system` is the installed engine, and `26` is Debian 13's. The others are the current release. */
export const ENGINE_NAMES = ['system', '26', '29', '29-nftables'] as const;
export type EngineName = (typeof ENGINE_NAMES)[number];
/** The engine for the stages that `npm run verify` adds to CI, which has no time to build it. */
export const CURRENT_DOCKER: EngineName = '29';

/** The version of Moby's Go module that is Docker 29.5. */
const MOBY_VERSION = 'v2.0.0-beta.15';

export interface Engine {
  /** The command that starts the daemon, to which more options can be appended. */
  readonly daemon: readonly string[];
  readonly client: string;
  /** The PATH in which the daemon finds containerd and runc, and a shell finds the client. */
  readonly path: string;
}

/** Returns the engine that the environment variable `DOCKER_ENGINE` selects. */
export function defaultEngineName(): EngineName {
  const wanted = process.env['DOCKER_ENGINE'] || 'system';
  const name = ENGINE_NAMES.find((known) => known === wanted);
  if (name === undefined)
    throw new Error(`DOCKER_ENGINE must be one of ${ENGINE_NAMES.join(', ')}`);
  return name;
}

/** Returns an engine, or the reason why this machine cannot provide it. */
export function findEngine(name: EngineName): Engine | string {
  if (name === 'system') {
    // Use the Debian package's binaries, because PATH may contain others with the same names.
    const engine = engineIn(['/usr/sbin', '/usr/bin'], []);
    return engine ? { ...engine, path: systemPath() } : 'needs dockerd and the docker client';
  }
  if (name === '26') {
    // Debian 13's runc needs a newer glibc than Debian 12 has, so this engine uses the system's.
    const folders = installFromDebian('docker-26', 'trixie', [
      'docker.io',
      'docker-cli',
      'containerd',
    ]);
    return engineIn(folders, []) ?? "needs apt and a Debian mirror, to install Debian 13's Docker";
  }
  const options = [`--firewall-backend=${name === '29' ? 'iptables' : 'nftables'}`];
  return engineIn(installDocker29(), options) ?? 'needs micromamba and Go, to install Docker 29';
}

/** Like `findEngine`, but throws if the engine is unavailable. */
export function getEngine(name: EngineName): Engine {
  const engine = findEngine(name);
  if (typeof engine === 'string') throw new Error(engine);
  return engine;
}

/** Returns an engine's version and options, such as `Docker 29.5.0 --firewall-backend=nftables`. */
export function describeEngine({ daemon: [program = '', ...options] }: Engine): string {
  const version = /version (\d[\d.]*)/.exec(runSync([program, '--version']))?.[1];
  // A build from the Go module does not know its version.
  return ['Docker', version ?? `29.5 (Moby ${MOBY_VERSION})`, ...options].join(' ');
}

const systemPath = (): string => process.env['PATH'] ?? '';

function engineIn(folders: readonly string[], options: readonly string[]): Engine | null {
  const [daemon, client] = ['dockerd', 'docker'].map((name) =>
    folders.map((folder) => join(folder, name)).find((path) => existsSync(path)),
  );
  if (daemon === undefined || client === undefined) return null;
  return { daemon: [daemon, ...options], client, path: [...folders, systemPath()].join(':') };
}

/** Returns the directories of all of the engine's binaries, or none if a part is unavailable. */
function installDocker29(): string[] {
  const tools = installFromCondaForge('docker-29-tools', ['docker-cli=29', 'runc=1.4']);
  if (tools.length === 0) return [];
  const containerd = buildContainerd();
  if (containerd.length === 0) return [];
  const moby = installFromGoModule('docker-29', [
    // With Go 1.27, its x/net otherwise lacks a constant that its gRPC uses.
    '-tags=exclude_graphdriver_btrfs,no_libnftables,http2legacy',
    ...['dockerd', 'docker-proxy'].map(
      (name) => `github.com/moby/moby/v2/cmd/${name}@${MOBY_VERSION}`,
    ),
  ]);
  return [...moby, ...containerd, ...tools];
}
