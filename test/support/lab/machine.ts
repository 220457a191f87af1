/**
 * Boots a Debian system with its own systemd in a systemd-nspawn container. The root file system is
 * built once with debootstrap and cached, and each test's changes are discarded.
 */

import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { hash } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import type { TestContext } from 'node:test';
import { reportEvidence } from '../../runner/preload-protocol.ts';
import '../bundles.ts';
import { debianMirror } from '../conda-forge.ts';
import { inOuterNetwork } from '../outer-network.ts';
import { type RunResult, run, runOk, runSync } from '../shell.ts';
import { TOOL_CACHE } from '../tool-cache.ts';
import { projectRoot } from '../vectors.ts';
import { waitFor } from '../wait.ts';
import { CRASH_LOG_PATTERN, reportCrash } from './crashes.ts';

/** The Debian release that the machines run: `trixie` (Debian 13) or `bookworm` (Debian 12). */
const RELEASE = process.env['DEBIAN_RELEASE'] ?? 'trixie';
const CLOUD_PACKAGES = 'cloud-init openssh-server python3-apt sudo';
const PACKAGES =
  'systemd,systemd-sysv,dbus,iproute2,iputils-ping,nftables,util-linux,procps,libatomic1';
/** Download tools. Debian installs only wget by default, and some other distributions only curl. */
const DOWNLOADS = 'ca-certificates curl wget';
/**
 * Services that tests start. They are installed with apt, because debootstrap cannot resolve their
 * dependencies.
 */
const SERVICES = [
  'ufw firewalld docker.io systemd-container systemd-resolved',
  // Since Debian 13, the Docker client is a separate package.
  ...(RELEASE === 'bookworm' ? [] : ['docker-cli']),
].join(' ');
/** The arm64 image is the slowest to build: 14 minutes of CPU time under emulation. */
const TREE_TIMEOUT_MS = 30 * 60_000;
const BOOT_DEADLINE_MS = 60_000;
const COMMAND_TIMEOUT_MS = 60_000;

/**
 * Returns a script that builds the root file system `$TREE` by running `steps`, which fill
 * `$TREE.new`. It takes a lock, because test files run in parallel.
 */
export const treeScript = (steps: string): string => `
mkdir -p $(dirname "$TREE"); exec 9> "$TREE.lock"; flock 9
test -e "$TREE" && exit
rm -rf "$TREE.new"
unset TMPDIR # The tree lacks that folder, and scripts of packages would fail.
export DEBIAN_FRONTEND=noninteractive
${steps}
mv "$TREE.new" "$TREE"`;

/** Returns the cached tree's path. A changed script thus never reuses an old tree. */
export const treePath = (name: string, script: string): string =>
  `${TOOL_CACHE}/${name}-${hash('sha256', script).slice(0, 8)}`;

const CLEAN_UP = `
rm -f "$TREE.new/etc/resolv.conf"; echo nameserver 192.0.2.254 > "$TREE.new/etc/resolv.conf"
rm -rf "$TREE.new"/var/cache/apt/archives/*.deb`;

const MAKE_TREE = treeScript(`
debootstrap --variant=minbase --include=${PACKAGES} ${RELEASE} "$TREE.new" "$@" >&2
chroot "$TREE.new" apt-get install -qy --no-install-recommends ${DOWNLOADS} ${SERVICES} >&2
systemctl --root="$TREE.new" disable ufw firewalld containerd docker.service docker.socket systemd-resolved >&2
${CLEAN_UP}`);
const TREE = treePath(`${RELEASE}-host`, MAKE_TREE);

const MAKE_CLOUD_TREE = treeScript(`
cp --archive ${TREE} "$TREE.new"
cp /etc/resolv.conf "$TREE.new/etc/resolv.conf"
chroot "$TREE.new" apt-get update >&2
chroot "$TREE.new" apt-get install -qy --no-install-recommends ${CLOUD_PACKAGES} >&2
${CLEAN_UP}`);
/** A copy of TREE with the additions of a cloud image. */
const CLOUD_TREE = treePath(`${RELEASE}-cloud`, MAKE_CLOUD_TREE);

/** Builds a root file system unless it is cached. Returns an error message, or null on success. */
export async function provideTree(tree: string, script: string): Promise<string | null> {
  if (existsSync(tree)) return null;
  const { code, stderr } = await run(
    inOuterNetwork(['sh', '-ec', script, 'sh', ...debianMirror()]),
    {
      env: { TREE: tree },
      timeoutMs: TREE_TIMEOUT_MS,
    },
  );
  return code === 0 ? null : `cannot build ${tree}: ${stderr.trimEnd().split('\n').at(-1)}`;
}

/** A command that installs a unit which runs the mounted project; see `hasProject`. */
export const INSTALL_PROJECT_UNIT = `sed 's#/usr/lib/weave-net/weaver#/usr/bin/node /opt/weave-net/dist/router/main.js#' /opt/weave-net/deploy/weave.service > /etc/systemd/system/weave.service`;

export interface MachineOptions {
  /**
   * Bridge to connect the machine's `host0` interface to. If omitted, the machine has no network.
   */
  readonly bridge?: string;
  /** Directory to mount read-only at /mnt. */
  readonly packages?: string;
  /** Whether to mount Node and this project (at /opt/weave-net) in the machine. */
  readonly hasProject?: boolean;
  /** Whether the machine has cloud-init, an SSH server, sudo and Python, like a cloud image. */
  readonly isCloudImage?: boolean;
  /** Machine whose disk to clone. */
  readonly copyOf?: Machine;
}

/**
 * Mounts a writable overlay of the root file system for the duration of the test, and returns its
 * path.
 */
function mountOverlay(t: TestContext, tree: string, original: Machine | undefined): string {
  const folder = mkdtempSync(join(tmpdir(), 'weave-machine-'));
  runSync(['mount', '-t', 'tmpfs', 'machine', folder]);
  const [upper, work, root] = ['upper', 'work', 'root'].map((name) => join(folder, name));
  for (const path of [upper, work, root]) mkdirSync(path as string);
  if (original !== undefined) {
    const disk = join(original.folder, '../upper');
    runSync(['cp', '--archive', '--no-target-directory', disk, upper as string]);
  }
  const layers = `lowerdir=${tree},upperdir=${upper},workdir=${work}`;
  runSync(['mount', '-t', 'overlay', 'machine', '-o', layers, root as string]);
  t.after(() => {
    spawnSync('umount', ['-R', '-l', folder]);
    rmdirSync(folder);
  });
  return root as string;
}

/**
 * Starts systemd-nspawn in the cgroup `$0`. Machines that shared a cgroup would remove each other's
 * services.
 */
const BOOT_SCRIPT = `
for tree in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
  if [ -e $tree/cgroup.procs ]; then mkdir -p $tree/$0; echo $$ > $tree/$0/cgroup.procs; fi
done
exec systemd-nspawn "$@"`;
const REMOVE_CONTROL_GROUPS = 'find /sys/fs/cgroup -depth -path "*/$0*" -type d -exec rmdir {} +';

let count = 0;

export class Machine {
  /** Path of the machine's root file system on the test machine. */
  readonly folder: string;
  /** Arguments for systemd-nspawn. */
  readonly #argv: readonly string[];
  #container: ChildProcess;

  private constructor(folder: string, argv: readonly string[]) {
    this.folder = folder;
    this.#argv = [...argv, `--directory=${folder}`];
    this.#container = this.#switchOn();
  }

  #switchOn(): ChildProcess {
    const name = basename(dirname(this.folder));
    return spawn('sh', ['-ec', BOOT_SCRIPT, name, ...this.#argv], { stdio: 'ignore' });
  }

  /** Boots a machine. Skips the test and returns null if the root file system cannot be built. */
  static async boot(t: TestContext, options: MachineOptions = {}): Promise<Machine | null> {
    const { bridge, packages, hasProject = false, isCloudImage = false, copyOf } = options;
    const problem =
      (await provideTree(TREE, MAKE_TREE)) ??
      (isCloudImage ? await provideTree(CLOUD_TREE, MAKE_CLOUD_TREE) : null);
    if (problem !== null) {
      t.skip(problem);
      return null;
    }
    reportEvidence(`Debian ${RELEASE}, under systemd-nspawn`);
    const folders = {
      ...(packages !== undefined && { [packages]: '/mnt' }),
      ...(hasProject && { [projectRoot]: '/opt/weave-net', [process.execPath]: '/usr/bin/node' }),
    };
    const binds = Object.entries(folders).map((pair) => `--bind-ro=${pair.join(':')}`);
    const argv = [
      ...['--quiet', '--register=no', '--keep-unit', '--boot'],
      bridge === undefined ? '--private-network' : `--network-bridge=${bridge}`,
      ...['--capability=all', '--system-call-filter=bpf @keyring', '--console=pipe'],
      ...[`--machine=weave-${process.pid}-${++count}`, '--bind=/dev/net/tun', ...binds],
    ];
    const machine = new Machine(mountOverlay(t, isCloudImage ? CLOUD_TREE : TREE, copyOf), argv);
    t.after(() => machine.#switchOff());
    await machine.#waitForBoot();
    return machine;
  }

  /** Reports the crashes in the journal, except SIGABRT: a test makes the watchdog send that. */
  async #reportCrashes(): Promise<void> {
    const pattern = `${CRASH_LOG_PATTERN}|status=[0-9]+/(SEGV|BUS|ILL|TRAP|SYS)`;
    const { stdout } = await this.sh(`journalctl -a -u 'weave*' | grep -aE '${pattern}'`);
    if (stdout !== '') reportCrash(stdout);
  }

  async #switchOff(): Promise<void> {
    // The journal cannot be read if a failed test has left the machine off.
    await this.#reportCrashes().catch(() => {});
    const ended = once(this.#container, 'exit');
    if (this.#container.kill('SIGKILL')) await ended;
    await run(['sh', '-c', REMOVE_CONTROL_GROUPS, basename(dirname(this.folder))]);
  }

  async #waitForBoot(): Promise<void> {
    await waitFor('the boot to finish', BOOT_DEADLINE_MS, async () =>
      /running|degraded/.test((await this.sh('systemctl is-system-running')).stdout),
    );
  }

  /** Reboots the machine. It stays off until `whileOff` has finished. */
  async reboot(whileOff?: () => Promise<void>): Promise<void> {
    const ended = once(this.#container, 'exit');
    await this.sh('systemctl reboot');
    await ended;
    await whileOff?.();
    this.#container = this.#switchOn();
    await this.#waitForBoot();
  }

  /** Runs a shell command in the machine. */
  sh(command: string): Promise<RunResult> {
    // Build machines often set this variable, which keeps the package from asking its questions.
    const shell = ['env', '--unset=DEBIAN_FRONTEND', 'sh', '-c', command];
    const argv = ['nsenter', '--target', this.#systemd(), '--all', ...shell];
    return run(argv, { timeoutMs: COMMAND_TIMEOUT_MS });
  }

  /** Runs the test machine's `rpm` against this machine, which does not have rpm installed. */
  async install([program = '', ...args]: readonly string[]): Promise<void> {
    const namespaces = ['--pid', '--net', '--uts', '--ipc'];
    const argv = ['nsenter', '--target', this.#systemd(), ...namespaces, program];
    // Use an explicit database path. SQLite would resolve the /proc symlink to the test machine's
    // own RPM database.
    const database = join(this.folder, '../rpm');
    mkdirSync(database, { recursive: true });
    const options = ['--root', this.fileOf('/'), '--dbpath', database];
    await runOk([...argv, ...options, ...args], { timeoutMs: COMMAND_TIMEOUT_MS });
  }

  /** Translates a path in the machine to a path on the test machine. */
  fileOf(path: string): string {
    return `/proc/${this.#systemd()}/root${path}`;
  }

  /**
   * Returns the PID of the machine's systemd. Early in boot, this may be a setup process of
   * systemd-nspawn instead.
   */
  #systemd(): string {
    const { pid } = this.#container;
    const children = `/proc/${pid}/task/${pid}/children`;
    return readFileSync(children, 'utf8').split(' ')[0] ?? '';
  }

  /** Runs a shell command in the machine and returns its output. Throws if the command fails. */
  async ok(command: string): Promise<string> {
    const { code, stdout, stderr } = await this.sh(command);
    if (code !== 0) throw new Error(`${command} exited with ${code}: ${stdout}${stderr}`);
    return stdout;
  }
}
