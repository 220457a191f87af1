/**
 * A lab host with its own file system, PID namespace and hostname, on which tests run commands in a
 * terminal. It starts from an overlay of the test machine's files, as if the package had just been
 * installed.
 */

import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { stripVTControlCharacters } from 'node:util';
import { POST_INSTALL_SCRIPT } from '../../../deploy/package/maintainer-scripts.ts';
import { DIST } from '../bundles.ts';
import { type RunResult, run, runOk, runSync } from '../shell.ts';
import { projectRoot } from '../vectors.ts';
import { waitFor } from '../wait.ts';
import { packImage } from './docker.ts';
import { defaultEngineName, type EngineName, getEngine } from './docker-engines.ts';
import type { Host } from './host.ts';
import { addAddresses } from './underlay.ts';

const BOOT_DEADLINE_MS = 10_000;
const IMAGES = ['busybox', 'nginx', 'redis'];

/**
 * Boot script. Its arguments are the directory that holds the host's disk, the hostname and any paths to share with the
 * test machine.
 */
const BOOT = `
folder=$1 name=$2; shift 2
mkdir -p "$folder/upper" "$folder/work" "$folder/root"
mount -t overlay host -o "lowerdir=/,upperdir=$folder/upper,workdir=$folder/work" "$folder/root"
cd "$folder/root"
for path in run tmp; do mount -t tmpfs tmpfs $path; done
for path in var/lib/docker var/lib/weave; do
  mkdir -p $path "$folder/$path"; mount --bind "$folder/$path" $path
done
# After them, as the project may be in /tmp.
for path in /dev "$@"; do
  if [ -d "$path" ]; then mkdir -p ".$path"; else touch ".$path"; fi
  mount --rbind "$path" ".$path"
done
mount -t proc proc proc
cat proc/sys/kernel/random/uuid >run/boot-id
mount --bind run/boot-id proc/sys/kernel/random/boot_id
mount -t sysfs sysfs sys
mount --rbind /sys/fs/cgroup sys/fs/cgroup
[ -e "$folder/installed" ] || rm -rf etc/weave etc/netns
touch "$folder/installed"
hostname "$name"
mkdir -p .outside
pivot_root . .outside
cd /
umount -l /.outside
touch /run/booted
exec sleep infinity`;

export class WholeHost {
  readonly #host: Host;
  readonly #disk: string;
  /** The parent of the host's init process. It exits after all of the host's processes have. */
  #launcher: ChildProcess | null = null;
  /** PID of the host's init process. */
  #pid = 0;
  #engineName = defaultEngineName();
  #path = process.env['PATH'];

  private constructor(host: Host) {
    this.#host = host;
    this.#disk = join(host.folder, 'files');
  }

  /** Boots the host. `names` maps hostnames to addresses for /etc/hosts. */
  static async boot(host: Host, names: Readonly<Record<string, string>>): Promise<WholeHost> {
    const booted = new WholeHost(host);
    mkdirSync(booted.#disk);
    runSync(['mount', '-t', 'tmpfs', 'host', booted.#disk]);
    host.lab.watchForCrashes(join(booted.#disk, 'upper/var/log/weave.log'));
    host.lab.onClose(() => {
      booted.#launcher?.kill('SIGKILL');
      spawnSync('umount', ['-l', booted.#disk]);
    });
    await booted.#startInit();
    booted.#install(host.nickname, names);
    await booted.ok(POST_INSTALL_SCRIPT);
    return booted;
  }

  /** Kills all processes, after taking the link down so that no other host is notified. */
  async cutPower(): Promise<void> {
    this.#host.lab.ip(this.#host.netns, ['link set eth0 down']);
    const exited = once(this.#launcher as ChildProcess, 'exit');
    process.kill(this.#pid, 'SIGKILL');
    await exited;
  }

  /**
   * Boots again after `cutPower`, with the same disk, a new boot ID and a new network namespace
   * that has only `eth0` and its addresses. Starts neither the router nor Docker.
   */
  async powerOn(): Promise<void> {
    const { lab, netns, label, addresses } = this.#host;
    const spare = lab.addNetns(`${label}-spare`);
    lab.ip(netns, [`link set eth0 netns ${spare}`]);
    lab.removeNetns(netns);
    lab.addNetns(label);
    lab.ip(spare, [`link set eth0 netns ${netns}`]);
    lab.removeNetns(spare);
    lab.ip(netns, [...addAddresses(addresses, 'eth0'), 'link set eth0 up']);
    await this.#startInit();
  }

  async #startInit(): Promise<void> {
    const { netns, nickname } = this.#host;
    // Use nsenter, because `ip netns exec` hides the cgroup mounts.
    const inside = [`--net=/run/netns/${netns}`, 'unshare', '--mount', '--uts', '--pid'];
    const shell = ['--fork', '--kill-child', 'sh', '-ec', BOOT, 'sh', this.#disk, nickname];
    const argv = [...inside, ...shell, projectRoot, process.execPath];
    const child = spawn('nsenter', argv, { stdio: 'inherit' });
    this.#launcher = child;
    this.#pid = await waitFor(`boot of ${nickname}`, BOOT_DEADLINE_MS, () => {
      const first = readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8');
      const pid = Number(first.split(' ')[0]);
      return existsSync(`/proc/${pid}/root/run/booted`) && pid;
    });
  }

  /** Makes `weave` and `weaver` run the programs of a build. It replaces no running router. */
  installPrograms(dist = DIST): void {
    const node = (program: string): string => `${process.execPath} ${join(dist, program)}`;
    this.#write('/usr/bin/weave', `#!/bin/sh\nexec ${node('cli/weave.js')} "$@"\n`, 0o755);
    this.#write('/usr/bin/weaver', `#!/bin/sh\nexec ${node('router/main.js')} "$@"\n`, 0o755);
  }

  #install(name: string, names: Readonly<Record<string, string>>): void {
    this.installPrograms();
    const lines = Object.entries({ localhost: '127.0.0.1', ...names });
    this.#write('/etc/machine-id', `${createHash('md5').update(name).digest('hex')}\n`);
    this.#write('/etc/hosts', lines.map(([name, address]) => `${address} ${name}\n`).join(''));
  }

  #write(path: string, text: string, mode = 0o644): void {
    const file = this.pathOf(path);
    writeFileSync(file, text);
    chmodSync(file, mode);
  }

  /** Returns the path at which the test can access a file of this host. */
  pathOf(path: string): string {
    return `/proc/${this.#pid}/root${path}`;
  }

  /** Starts Docker. The engine defaults to the one that this host ran last, or `DOCKER_ENGINE`. */
  async startDocker({ engine = this.#engineName }: { engine?: EngineName } = {}): Promise<void> {
    const { daemon, path } = getEngine(engine);
    this.#engineName = engine;
    this.#path = path;
    // With this back end, Docker requires the administrator to enable forwarding.
    if (engine === '29-nftables') await this.ok('sysctl -qw net.ipv4.ip_forward=1');
    await this.ok(`${daemon.join(' ')} --storage-driver=vfs >>/var/log/dockerd.log 2>&1 &
      until docker version >/dev/null 2>&1; do
        kill -0 $! || { tail /var/log/dockerd.log >&2; exit 1; }
        sleep 0.1
      done`);
  }

  /** Imports a busybox image under each name in IMAGES. */
  async importBusyboxImages(): Promise<void> {
    packImage(this.pathOf('/tmp'));
    await this.ok(`for name in ${IMAGES.join(' ')}; do
        docker import --change 'CMD ["sleep", "1000"]' /tmp/image.tar $name
      done`);
  }

  /** Runs a command in a pseudo-terminal, and returns its exit code and visible output. */
  async type(command: string): Promise<{ readonly code: number | null; readonly output: string }> {
    // Preserve exported variables from one command to the next.
    const session = `. /run/session 2>/dev/null; ${command}\ncode=$?; export -p >/run/session; exit $code`;
    this.#write('/run/command', session);
    const { code, stdout } = await this.#run([
      ...['script', '--quiet', '--return', '--command', 'bash /run/command', '/dev/null'],
    ]);
    // Strip colours and any text that was overwritten after a carriage return.
    const output = stripVTControlCharacters(stdout)
      .replaceAll('\r\n', '\n')
      .replaceAll(/^.*\r/gm, '')
      .trimEnd();
    return { code, output };
  }

  async ok(script: string): Promise<string> {
    return await runOk([...this.#inside, 'sh', '-c', script]);
  }

  #run(argv: readonly string[]): Promise<RunResult> {
    return run([...this.#inside, ...argv], { env: { HOME: '/root', TERM: 'linux' } });
  }

  get #inside(): string[] {
    // The test runner's TMPDIR does not exist on this host.
    const env = ['env', '--unset=TMPDIR', `PATH=${this.#path}`];
    return ['nsenter', `--target=${this.#pid}`, '--all', ...env];
  }
}
