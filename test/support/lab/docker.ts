/**
 * Runs a real Docker daemon on a lab host, with its data on a tmpfs and a single busybox image.
 * Each daemon has its own mount namespace, so that it finds the plugin socket of its own router.
 *
 *   containers ── dockerd, in the host's network ─┬─ its socket <── router
 *                                                 └─ /run/docker/plugins ──> router
 */

import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { assertDeclared } from '../../runner/declarations.ts';
import { reportEvidence } from '../../runner/preload-protocol.ts';
import { requireRealRoot } from '../requirements.ts';
import { type RunResult, run, runSync } from '../shell.ts';
import { waitFor } from '../wait.ts';
import {
  defaultEngineName,
  describeEngine,
  type EngineName,
  findEngine,
  getEngine,
} from './docker-engines.ts';
import type { Host } from './host.ts';
import type { BackgroundProcess } from './lab.ts';

export const IMAGE = 'weave-test-busybox';
/** Must be statically linked, because the image contains no libraries. */
const BUSYBOX = '/bin/busybox';
const APPLETS = ['cat', 'echo', 'hostname', 'ip', 'nc', 'nslookup', 'ping', 'sh', 'sleep', 'true'];
const RAM_DISK_SIZE = '512m';
/** Directory in which Docker discovers plugins. */
const PLUGIN_FOLDER = '/run/docker/plugins';
const START_DEADLINE_MS = 30_000;
const STOP_DEADLINE_MS = 30_000;
const COMMAND_TIMEOUT_MS = 60_000;

export interface DockerOptions {
  /** Whether to create the default `docker0` bridge. Defaults to false. */
  readonly hasBridge?: boolean;
  /** Whether containers keep running while the daemon is down. Defaults to true. */
  readonly liveRestore?: boolean;
}

export class DockerHost {
  readonly socket: string;
  /** Router arguments for watching this daemon and serving as its network plugin. */
  readonly routerArgs: readonly string[];
  readonly #host: Host;
  readonly #folder: string;
  readonly #options: DockerOptions;
  readonly #engine = getEngine(defaultEngineName());
  #daemon: BackgroundProcess | null = null;
  /** Process that keeps the daemon's mount namespace alive across restarts. */
  #mounts: ChildProcess | null = null;

  private constructor(host: Host, options: DockerOptions) {
    this.#host = host;
    this.#options = options;
    this.#folder = join(host.folder, 'docker');
    this.socket = join(this.#folder, 'docker.sock');
    this.routerArgs = [
      ...['--docker-api', `unix://${this.socket}`],
      ...['--plugin-mesh-socket', join(this.#folder, 'plugins/weavemesh.sock')],
      ...['--plugin-socket', join(this.#folder, 'plugins/weave.sock')],
    ];
  }

  /**
   * Starts a daemon, runs `body` and cleans up. Skips the test if Docker is missing or cannot run
   * containers.
   */
  static async with(
    t: TestContext,
    host: Host,
    body: (docker: DockerHost) => Promise<void>,
    options: DockerOptions = {},
  ): Promise<void> {
    if (!requireDocker(t)) return;
    const docker = new DockerHost(host, options);
    mkdirSync(docker.#folder);
    runSync(['mount', '-t', 'tmpfs', '-o', `size=${RAM_DISK_SIZE}`, 'docker', docker.#folder]);
    // Make the mount shared, so that mounts and unmounts of container namespaces propagate to other
    // mount namespaces.
    runSync(['mount', '--make-shared', docker.#folder]);
    host.lab.onClose(() => docker.#cleanUp());
    await docker.#isolateMounts();
    try {
      const refusal = await docker.#firstStart();
      if (refusal === null) await body(docker);
      else t.skip(`dockerd can not run containers here: ${refusal}`);
    } finally {
      await docker.docker('rm', '-f', ...(await docker.#allContainers()));
      await docker.stop();
    }
  }

  /** Stops the daemon. Containers keep running if live restore is enabled. */
  async stop(): Promise<void> {
    const daemon = this.#daemon;
    if (daemon === null) return;
    daemon.kill('SIGTERM');
    const force = setTimeout(() => daemon.kill('SIGKILL'), STOP_DEADLINE_MS);
    await daemon.ended;
    clearTimeout(force);
    this.#daemon = null;
  }

  /** Kills the daemon and its containers, and discards what a host keeps in /run. */
  async cutPower(): Promise<void> {
    const state = join(this.#folder, 'exec');
    this.#daemon?.kill('SIGKILL');
    killNow(Number(readFileSync(join(state, 'containerd/containerd.pid'), 'utf8')));
    await this.#daemon?.ended;
    this.#daemon = null;
    this.#killContainers();
    unmountBelow(state);
    for (const path of [state, join(this.#folder, 'docker.pid')]) rmSync(path, { recursive: true });
  }

  async start(): Promise<void> {
    // Keep the host's network namespace, but leave the mount namespace of `ip netns exec`, which
    // hides cgroups.
    const outside = ['nsenter', `--mount=/proc/${this.#mounts?.pid}/ns/mnt`];
    const own = { 'data-root': 'data', 'exec-root': 'exec', pidfile: 'docker.pid' };
    const paths = Object.entries(own).map(([key, name]) => `--${key}=${join(this.#folder, name)}`);
    const { hasBridge = false, liveRestore = true } = this.#options;
    const without = ['--iptables=false', '--ip-forward=false', '--ip-masq=false'];
    const config = join(this.#folder, 'daemon.json');
    writeFileSync(config, '{}');
    const daemon = this.#host.lab.start(
      this.#host.netns,
      [
        ...[
          ...outside,
          ...this.#engine.daemon,
          ...paths,
          ...without,
          '-H',
          `unix://${this.socket}`,
        ],
        ...['--storage-driver=vfs', `--config-file=${config}`],
        ...[...(hasBridge ? [] : ['--bridge=none']), ...(liveRestore ? ['--live-restore'] : [])],
      ],
      { label: `${this.#host.label}-dockerd`, env: { PATH: this.#engine.path } },
    );
    this.#daemon = daemon;
    await waitFor('dockerd', START_DEADLINE_MS, async () => {
      return !daemon.running() || (await this.docker('version')).code === 0;
    });
    if (!daemon.running()) throw new Error(readFileSync(daemon.logPath, 'utf8').slice(-500));
  }

  docker(...args: string[]): Promise<RunResult> {
    const argv = [this.#engine.client, '-H', `unix://${this.socket}`, ...args];
    return run(argv, { timeoutMs: COMMAND_TIMEOUT_MS });
  }

  /** Runs a docker command and returns its output. Throws if the command fails. */
  async ok(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.docker(...args);
    if (code !== 0) throw new Error(`docker ${args.join(' ')}: ${code} ${stderr}`);
    return stdout.trim();
  }

  /**
   * Starts an idle container and returns its ID. It has no network unless `options` specifies one.
   */
  run(name: string, ...options: string[]): Promise<string> {
    const isConnected = options.some((option) => option.startsWith('--net'));
    const flags = ['-d', ...(isConnected ? [] : ['--net=none']), '--name', name, ...options];
    return this.ok('run', ...flags, IMAGE, 'sleep', '1000');
  }

  /** Returns the container's IP address on a Docker network. */
  async addressOf(name: string, network = 'weave'): Promise<string> {
    const field = `{{(index .NetworkSettings.Networks "${network}").IPAddress}}`;
    return await this.ok('inspect', '-f', field, name);
  }

  /** Returns the PID of the container's main process, as seen from the test machine. */
  pidOf(name: string): Promise<string> {
    return this.ok('inspect', '-f', '{{.State.Pid}}', name);
  }

  /** Runs a command in a container and returns stdout and stderr, even if the command fails. */
  async exec(name: string, ...argv: string[]): Promise<string> {
    const { stdout, stderr } = await this.docker('exec', name, ...argv);
    return stdout + stderr;
  }

  /**
   * Starts the daemon and runs a trial container. Returns the error message, or null on success.
   */
  async #firstStart(): Promise<string | null> {
    try {
      await this.start();
      await this.ok('import', packImage(this.#folder), IMAGE);
      await this.ok('run', '--rm', '--net=none', IMAGE, 'true');
      return null;
    } catch (error) {
      return error instanceof Error ? error.message : String(error);
    }
  }

  /** Creates the daemon's mount namespace, with this host's plugin directory mounted in it. */
  async #isolateMounts(): Promise<void> {
    const plugins = join(this.#folder, 'plugins');
    mkdirSync(plugins);
    const script = [
      `mkdir -p ${PLUGIN_FOLDER}`,
      // The daemon's other mounts stay visible to the router, as they are on a real host.
      `mount --make-slave $(findmnt -fno TARGET -T ${PLUGIN_FOLDER})`,
      `mount --bind ${plugins} ${PLUGIN_FOLDER}`,
      'echo ready',
      'exec sleep infinity',
    ].join(' && ');
    const argv = ['--mount', '--propagation', 'unchanged', 'sh', '-c', script];
    const child = spawn('unshare', argv, { stdio: ['ignore', 'pipe', 'inherit'] });
    this.#mounts = child;
    await once(child.stdout, 'data');
  }

  async #allContainers(): Promise<string[]> {
    const { stdout } = await this.docker('ps', '-aq');
    return stdout.split('\n').filter((id) => id !== '');
  }

  /** Kills leftover containers and shims, and unmounts everything in the daemon's directory. */
  #cleanUp(): void {
    this.#mounts?.kill('SIGKILL');
    this.#killContainers();
    unmountBelow(this.#folder);
  }

  #killContainers(): void {
    for (const pid of shimsOf(this.#folder)) {
      for (const child of childrenOf(pid)) killNow(child);
      killNow(pid);
    }
  }
}

function unmountBelow(folder: string): void {
  const mounts = readFileSync('/proc/self/mounts', 'utf8').split('\n');
  const paths = mounts.map((line) => line.split(' ')[1] ?? '');
  for (const path of paths.filter((each) => each.startsWith(folder)).reverse()) {
    spawnSync('umount', ['-l', path]);
  }
}

/**
 * Returns whether the engine is available, and skips the test if not. Does not check that
 * containers can run.
 */
export function requireDocker(
  t: Pick<TestContext, 'skip'>,
  name: EngineName = defaultEngineName(),
): boolean {
  assertDeclared('docker');
  if (!requireRealRoot(t)) return false;
  const engine = isStatic(BUSYBOX) ? findEngine(name) : 'needs a static busybox';
  if (typeof engine === 'string') t.skip(engine);
  else reportEvidence(describeEngine(engine));
  return typeof engine !== 'string';
}

/** Writes a busybox archive for `docker import` to `folder` and returns its path. */
export function packImage(folder: string): string {
  const root = join(folder, 'image');
  mkdirSync(join(root, 'bin'), { recursive: true });
  copyFileSync(BUSYBOX, join(root, 'bin/busybox'));
  for (const name of APPLETS) symlinkSync('busybox', join(root, 'bin', name));
  runSync(['tar', '-C', root, '-cf', `${root}.tar`, '.']);
  return `${root}.tar`;
}

function isStatic(program: string): boolean {
  if (!existsSync(program)) return false;
  // A dynamically linked binary has the loader's path in its ELF headers.
  return !readFileSync(program).subarray(0, 4096).includes('/ld-');
}

/**
 * Returns the PIDs of the daemon's containerd shims, which keep containers running after it is
 * killed.
 */
function shimsOf(folder: string): number[] {
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .map(Number)
    .filter((pid) => {
      const line = textOf(`/proc/${pid}/cmdline`);
      return line.includes('containerd-shim') && line.includes(folder);
    });
}

const childrenOf = (pid: number): number[] =>
  textOf(`/proc/${pid}/task/${pid}/children`).split(' ').filter(Boolean).map(Number);

function textOf(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

function killNow(pid: number): void {
  try {
    process.kill(pid, 'SIGKILL');
  } catch {
    // The process has already exited.
  }
}
