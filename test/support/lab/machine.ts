/**
 * A machine with a systemd of its own: a Debian tree, booted in a container by systemd-nspawn.
 * What it writes is gone at its end. The tree is made once, by debootstrap, and kept.
 */
import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import type { TestContext } from 'node:test';
import { inOuterNetwork } from '../outer-network.js';
import { type RunResult, run, runOk, runSync } from '../shell.js';
import { projectRoot } from '../vectors.js';
import { waitFor } from '../wait.js';

const TREE = '/var/cache/weave-net/bookworm-server';
const PACKAGES = 'systemd,systemd-sysv,dbus,iproute2,iputils-ping,nftables,util-linux,procps';
/** Servers download by these: Debian's own installation has only wget, others have only curl. */
const DOWNLOADS = 'ca-certificates curl wget';
/** Tests start them. They need more than debootstrap can find. */
const SERVICES = 'ufw firewalld docker.io';
/** Some minutes, for the download of a hundred packages. */
const TREE_TIMEOUT_MS = 15 * 60_000;
const BOOT_DEADLINE_MS = 60_000;
const COMMAND_TIMEOUT_MS = 60_000;

/** The mirror that this host uses, for machines that cannot reach the usual one. */
function mirror(): string[] {
  const folder = '/etc/apt/sources.list.d';
  const lists = existsSync(folder) ? readdirSync(folder).map((name) => join(folder, name)) : [];
  for (const path of [...lists, '/etc/apt/sources.list']) {
    const text = existsSync(path) ? readFileSync(path, 'utf8') : '';
    const url = /^(?:URIs:|deb(?: \[[^\]]*\])?) +(https?:\S+\/debian)\b/m.exec(text)?.[1];
    if (url !== undefined) return [url];
  }
  return [];
}

/** Test files run side by side, and all want it: one makes it, the others wait. */
const MAKE_TREE = `
mkdir -p $(dirname "$TREE"); exec 9> "$TREE.lock"; flock 9
test -e "$TREE" && exit
rm -rf "$TREE.new"
unset TMPDIR # The tree lacks that folder, and scripts of packages would fail.
debootstrap --variant=minbase --include=${PACKAGES} bookworm "$TREE.new" "$@" >&2
export DEBIAN_FRONTEND=noninteractive
chroot "$TREE.new" apt-get install -qy --no-install-recommends ${DOWNLOADS} ${SERVICES} >&2
systemctl --root="$TREE.new" disable ufw firewalld containerd docker.service docker.socket >&2
rm -rf "$TREE.new"/var/cache/apt/archives/*.deb
mv "$TREE.new" "$TREE"`;

/** @returns null, or why there is no tree. */
async function provideTree(): Promise<string | null> {
  if (existsSync(TREE)) return null;
  const { code, stderr } = await run(inOuterNetwork(['sh', '-ec', MAKE_TREE, 'sh', ...mirror()]), {
    env: { TREE },
    timeoutMs: TREE_TIMEOUT_MS,
  });
  return code === 0 ? null : `debootstrap failed: ${stderr.trimEnd().split('\n').at(-1)}`;
}

export interface MachineOptions {
  /** Of this namespace; the machine's end is `host0`. Without one it has no network. */
  readonly bridge?: string;
  /** Folder that it sees as /mnt. */
  readonly packages?: string;
  /** It has this project in /opt/weave-net, and Node. */
  readonly hasProject?: boolean;
  /** Its disk is copied, as of an image. */
  readonly copyOf?: Machine;
}

/** @returns the tree, in which changes are kept until the end of the test. */
function ownCopy(t: TestContext, original: Machine | undefined): string {
  const folder = mkdtempSync(join(tmpdir(), 'weave-machine-'));
  runSync(['mount', '-t', 'tmpfs', 'machine', folder]);
  const [upper, work, root] = ['upper', 'work', 'root'].map((name) => join(folder, name));
  for (const path of [upper, work, root]) mkdirSync(path as string);
  if (original !== undefined) {
    const disk = join(original.folder, '../upper');
    runSync(['cp', '--archive', '--no-target-directory', disk, upper as string]);
  }
  const layers = `lowerdir=${TREE},upperdir=${upper},workdir=${work}`;
  runSync(['mount', '-t', 'overlay', 'machine', '-o', layers, root as string]);
  t.after(() => {
    spawnSync('umount', ['-R', '-l', folder]);
    rmdirSync(folder);
  });
  return root as string;
}

/** $0: name of a control group, since two machines in one remove each other's services. */
const SWITCH_ON = `
for tree in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
  if [ -e $tree/cgroup.procs ]; then mkdir -p $tree/$0; echo $$ > $tree/$0/cgroup.procs; fi
done
exec systemd-nspawn "$@"`;
const REMOVE_CONTROL_GROUPS = 'find /sys/fs/cgroup -depth -path "*/$0*" -type d -exec rmdir {} +';

let count = 0;

export class Machine {
  /** Its tree, as this host sees it. */
  readonly folder: string;
  /** Of systemd-nspawn. */
  readonly #argv: readonly string[];
  #container: ChildProcess;

  private constructor(folder: string, argv: readonly string[]) {
    this.folder = folder;
    this.#argv = [...argv, `--directory=${folder}`];
    this.#container = this.#switchOn();
  }

  #switchOn(): ChildProcess {
    const name = basename(dirname(this.folder));
    return spawn('sh', ['-ec', SWITCH_ON, name, ...this.#argv], { stdio: 'ignore' });
  }

  /** @returns null after skipping the test. */
  static async boot(t: TestContext, options: MachineOptions = {}): Promise<Machine | null> {
    const problem = await provideTree();
    if (problem !== null) {
      t.skip(problem);
      return null;
    }
    const { bridge, packages, hasProject = false, copyOf } = options;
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
    const machine = new Machine(ownCopy(t, copyOf), argv);
    t.after(() => machine.#switchOff());
    await machine.#hasBooted();
    return machine;
  }

  async #switchOff(): Promise<void> {
    const ended = once(this.#container, 'exit');
    if (this.#container.kill('SIGKILL')) await ended;
    await run(['sh', '-c', REMOVE_CONTROL_GROUPS, basename(dirname(this.folder))]);
  }

  async #hasBooted(): Promise<void> {
    await waitFor('end of the boot', BOOT_DEADLINE_MS, async () =>
      /running|degraded/.test((await this.sh('systemctl is-system-running')).stdout),
    );
  }

  async reboot(): Promise<void> {
    const ended = once(this.#container, 'exit');
    await this.sh('systemctl reboot');
    await ended;
    this.#container = this.#switchOn();
    await this.#hasBooted();
  }

  /** Runs a command of the shell inside. */
  sh(command: string): Promise<RunResult> {
    const argv = ['nsenter', '--target', this.#systemd(), '--all', 'sh', '-c', command];
    return run(argv, { timeoutMs: COMMAND_TIMEOUT_MS });
  }

  /** Runs this host's `rpm` for the machine, since a Debian has none. */
  async install([program = '', ...args]: readonly string[]): Promise<void> {
    const namespaces = ['--pid', '--net', '--uts', '--ipc'];
    const argv = ['nsenter', '--target', this.#systemd(), ...namespaces, program];
    // SQLite resolves links, and that in /proc leads to this host's own database.
    const database = join(this.folder, '../rpm');
    mkdirSync(database, { recursive: true });
    const options = ['--root', this.fileOf('/'), '--dbpath', database];
    await runOk([...argv, ...options, ...args], { timeoutMs: COMMAND_TIMEOUT_MS });
  }

  /** A file of the machine as this host sees it. */
  fileOf(path: string): string {
    return `/proc/${this.#systemd()}/root${path}`;
  }

  /** Its only child is systemd, but not at once: others prepare the container. */
  #systemd(): string {
    const { pid } = this.#container;
    const children = `/proc/${pid}/task/${pid}/children`;
    return readFileSync(children, 'utf8').split(' ')[0] ?? '';
  }

  /** A command that must succeed. @returns what it printed. */
  async ok(command: string): Promise<string> {
    const { code, stdout, stderr } = await this.sh(command);
    if (code !== 0) throw new Error(`${command} ended with ${code}: ${stdout}${stderr}`);
    return stdout;
  }
}
