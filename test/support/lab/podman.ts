/**
 * Runs Podman with the Weave Net CNI plugin in a lab host's network namespace. All Podman state is
 * kept in the host's directory, and containers mount the test machine's /usr instead of using an
 * image.
 */

import { spawn, spawnSync } from 'node:child_process';
import {
  existsSync,
  lstatSync,
  mkdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import {
  type CniInstallDirectories,
  installCniPlugin,
} from '../../../cli/io/install-cni-plugin.ts';
import { assertDeclared } from '../../runner/declarations.ts';
import { requireRealRoot } from '../requirements.ts';
import { type RunResult, run } from '../shell.ts';
import { waitFor } from '../wait.ts';
import type { Host } from './host.ts';

const NETWORK = 'weave';
/** Top-level directories that are symlinks on a merged-/usr system. */
const LINKS = ['bin', 'sbin', 'lib', 'lib64'];
const TIMEOUT_MS = 120_000;
/** Low resource limits, because a containerised test machine may not allow higher ones. */
const ULIMITS = ['--ulimit', 'nofile=1024:1024', '--ulimit', 'nproc=1024:1024'];

export class PodmanHost {
  /** Path of the Docker-compatible API socket that `serve` creates. */
  readonly socket: string;
  readonly #host: Host;
  readonly #folder: string;
  /** Name of the network that containers join. */
  readonly #network: string;

  /** Configures Podman for a host. Only the `cni` backend uses the Weave Net plugin. */
  constructor(host: Host, backend: 'cni' | 'netavark' = 'cni') {
    this.#host = host;
    this.#network = backend === 'cni' ? NETWORK : 'podman';
    this.#folder = join(host.folder, 'podman');
    this.socket = join(this.#folder, 'podman.sock');
    for (const name of ['rootfs/usr', 'rootfs/etc', 'rootfs/run', 'net.d', 'plugins']) {
      mkdirSync(join(this.#folder, name), { recursive: true });
    }
    for (const name of ['proc', 'sys', 'dev', 'tmp']) mkdirSync(join(this.#folder, 'rootfs', name));
    for (const name of LINKS) {
      if (existsSync(`/${name}`)) symlinkSync(`usr/${name}`, join(this.#folder, 'rootfs', name));
    }
    const [binDir, confDir] = ['plugins', 'net.d'].map((name) => join(this.#folder, name));
    installCniPlugin({ binDir, confDir } as CniInstallDirectories, { hairpin: true });
    const plugin = join(this.#folder, 'plugins/weave-net');
    const state = `WEAVE_SOCKET=${host.socketPath} WEAVE_CNI_STATE=${join(host.folder, 'cni')}`;
    writeFileSync(plugin, readFileSync(plugin, 'utf8').replace('exec', `export ${state}\nexec`));
    this.#write('containers.conf', [
      '[network]',
      `network_backend = "${backend}"`,
      `network_config_dir = "${join(this.#folder, backend === 'cni' ? 'net.d' : 'networks')}"`,
      `cni_plugin_dirs = ["${join(this.#folder, 'plugins')}", "/usr/lib/cni"]`,
      '[engine]',
      'runtime = "runc"',
      'cgroup_manager = "cgroupfs"',
      'events_logger = "file"',
    ]);
  }

  /**
   * Runs podman in the host's network namespace. The mount namespace is shared, so that the router
   * sees Podman's mounts.
   */
  podman(...args: string[]): Promise<RunResult> {
    return run(this.#command(args), { env: this.#env, timeoutMs: TIMEOUT_MS });
  }

  get #env(): Record<string, string> {
    return { CONTAINERS_CONF: join(this.#folder, 'containers.conf') };
  }

  #command(args: readonly string[]): string[] {
    const own = ['root', 'runroot', 'tmpdir'].flatMap((name) => [
      `--${name}`,
      join(this.#folder, name),
    ]);
    const inside = ['nsenter', `--net=/run/netns/${this.#host.netns}`];
    return [...inside, 'podman', '--storage-driver', 'vfs', ...own, ...args];
  }

  /** Runs podman and returns its output. Throws if the command fails. */
  async ok(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.podman(...args);
    if (code !== 0) throw new Error(`podman ${args.join(' ')}: ${code} ${stderr}`);
    return stdout.trim();
  }

  /** Starts an idle container and returns its IP address. */
  async start(name: string, ...options: string[]): Promise<string> {
    await this.ok(...this.#run(name, options));
    const path = `{{(index .NetworkSettings.Networks "${this.#network}").IPAddress}}`;
    return await this.ok('inspect', '--format', path, name);
  }

  #run(name: string, options: readonly string[]): string[] {
    return [
      ...['run', '-d', '--name', name, '--network', this.#network, '--cap-add', 'NET_RAW'],
      ...[...ULIMITS, ...options, '-v', '/usr:/usr:ro'],
      ...['--rootfs', join(this.#folder, 'rootfs'), 'sleep', '1000'],
    ];
  }

  /** Runs the Podman API service until the lab closes. */
  async serve(): Promise<void> {
    const address = `unix://${this.socket}`;
    const argv = this.#command(['system', 'service', '--time=0', address]);
    this.#host.lab.start(this.#host.netns, argv, {
      label: `${this.#host.label}-podman`,
      env: this.#env,
    });
    await waitFor('the Podman API socket', TIMEOUT_MS, () => existsSync(this.socket));
  }

  /** Starts a container without waiting, and returns a handle to the podman process. */
  begin(name: string): { kill(signal: NodeJS.Signals): void; readonly ended: Promise<void> } {
    const [program, ...args] = this.#command(this.#run(name, [])) as [string, ...string[]];
    const child = spawn(program, args, { env: { ...process.env, ...this.#env }, stdio: 'ignore' });
    const ended = new Promise<void>((resolve) => child.once('exit', () => resolve()));
    return { kill: (signal) => void child.kill(signal), ended };
  }

  /** Kills a container and its conmon process, so that Podman does not notice the exit. */
  async crash(name: string): Promise<void> {
    const pids = await this.ok('inspect', '--format', '{{.State.ConmonPid}} {{.State.Pid}}', name);
    for (const pid of pids.split(' ').map(Number)) {
      if (pid > 1) process.kill(pid, 'SIGKILL');
    }
  }

  /** Returns the full IDs of the named containers, in the same order. */
  async ids(...names: string[]): Promise<string[]> {
    return (await this.ok('inspect', '--format', '{{.Id}}', ...names)).split('\n');
  }

  async remove(...names: string[]): Promise<void> {
    await this.ok('rm', '-f', '-t', '0', ...names);
  }

  async reaches(name: string, address: string): Promise<boolean> {
    const ping = ['exec', name, 'ping', '-n', '-c', '1', '-W', '1', address];
    return (await this.podman(...ping)).code === 0;
  }

  /** Force-removes all containers, ignoring errors. */
  async close(): Promise<void> {
    await this.podman('rm', '-f', '-a', '-t', '0');
  }

  #write(name: string, lines: readonly string[]): void {
    writeFileSync(join(this.#folder, name), `${lines.join('\n')}\n`);
  }
}

/** Returns whether Podman is usable with its CNI backend, and skips the test if not. */
export function requirePodman(t: TestContext, host: Host): boolean {
  assertDeclared('podman');
  if (!requireRealRoot(t)) return false;
  const merged = LINKS.every((name) => {
    return !existsSync(`/${name}`) || lstatSync(`/${name}`).isSymbolicLink();
  });
  const container = join(host.folder, 'probe');
  mkdirSync(container);
  const config = join(container, 'containers.conf');
  writeFileSync(config, '[network]\nnetwork_backend = "cni"\n');
  // Use temporary storage, because the test machine's storage may use a different driver.
  const storage = ['--storage-driver', 'vfs', '--root', container, '--runroot', container];
  const info = spawnSync('podman', [...storage, 'info', '--format', '{{.Host.NetworkBackend}}'], {
    env: { ...process.env, CONTAINERS_CONF: config },
    encoding: 'utf8',
  });
  const works = merged && info.stdout?.trim() === 'cni';
  if (!works) t.skip('needs podman with its CNI backend, runc, and a merged /usr');
  return works;
}
