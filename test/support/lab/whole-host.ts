/**
 * A lab host with its own file system, PID namespace and hostname, on which tests run commands in a
 * terminal. It starts from an overlay of the test machine's files, as if the package had just been
 * installed.
 */
import { spawn } from 'node:child_process';
import { createHash } from 'node:crypto';
import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { stripVTControlCharacters } from 'node:util';
import { POST_INSTALL_SCRIPT } from '../../../deploy/package/maintainer-scripts.js';
import { renderWeaveWrapperScript } from '../../../deploy/package/wrapper-script.js';
import { type RunResult, run, runOk } from '../shell.js';
import { projectRoot } from '../vectors.js';
import { waitFor } from '../wait.js';
import { ENGINE_PATH, OTHER_ENGINE, packImage } from './docker.js';
import type { Host } from './host.js';

const BOOT_DEADLINE_MS = 10_000;
const IMAGES = ['busybox', 'nginx', 'redis'];

/**
 * Boot script. Its arguments are an empty directory, the hostname and any paths to share with the
 * test machine.
 */
const BOOT = `
folder=$1 name=$2; shift 2
mount -t tmpfs host "$folder"
mkdir "$folder/upper" "$folder/work" "$folder/root"
cd "$folder/root"
mount -t overlay host -o "lowerdir=/,upperdir=$folder/upper,workdir=$folder/work" "$folder/root"
cd "$folder/root"
for path in run tmp var/lib/docker var/lib/weave; do
  mkdir -p $path; mount -t tmpfs tmpfs $path
done
# After them, as the project may be in /tmp.
for path in /dev "$@"; do
  if [ -d "$path" ]; then mkdir -p ".$path"; else touch ".$path"; fi
  mount --rbind "$path" ".$path"
done
mount -t proc proc proc
mount -t sysfs sysfs sys
mount --rbind /sys/fs/cgroup sys/fs/cgroup
rm -rf etc/weave etc/netns
hostname "$name"
mkdir .outside
pivot_root . .outside
cd /
umount -l /.outside
touch /run/booted
exec sleep infinity`;

export class WholeHost {
  readonly #pid: number;

  private constructor(pid: number) {
    this.#pid = pid;
  }

  /** Boots the host. `names` maps hostnames to addresses for /etc/hosts. */
  static async boot(host: Host, names: Readonly<Record<string, string>>): Promise<WholeHost> {
    const { lab, netns, nickname } = host;
    const folder = join(host.folder, 'files');
    mkdirSync(folder);
    // Use nsenter, because `ip netns exec` hides the cgroup mounts.
    const inside = [`--net=/run/netns/${netns}`, 'unshare', '--mount', '--uts', '--pid'];
    const shell = ['--fork', '--kill-child', 'sh', '-ec', BOOT, 'sh', folder, nickname];
    const argv = [...inside, ...shell, projectRoot, process.execPath, ...OTHER_ENGINE];
    const child = spawn('nsenter', argv, { stdio: 'inherit' });
    lab.onClose(() => void child.kill('SIGKILL'));
    const started = await waitFor(`boot of ${nickname}`, BOOT_DEADLINE_MS, () => {
      const first = readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8');
      const pid = Number(first.split(' ')[0]);
      return existsSync(`/proc/${pid}/root/run/booted`) && pid;
    });
    const booted = new WholeHost(started);
    booted.#install(nickname, names);
    await booted.ok(POST_INSTALL_SCRIPT);
    return booted;
  }

  #install(name: string, names: Readonly<Record<string, string>>): void {
    const dist = join(projectRoot, 'dist');
    const node = (program: string): string => `${process.execPath} ${join(dist, program)}`;
    this.#write('/usr/bin/weave', renderWeaveWrapperScript(node('cli/weave.js')), 0o755);
    this.#write('/usr/bin/weaver', `#!/bin/sh\nexec ${node('router/main.js')} "$@"\n`, 0o755);
    const lines = Object.entries({ localhost: '127.0.0.1', ...names });
    this.#write('/etc/machine-id', `${createHash('md5').update(name).digest('hex')}\n`);
    this.#write('/etc/hosts', lines.map(([name, address]) => `${address} ${name}\n`).join(''));
  }

  #write(path: string, text: string, mode = 0o644): void {
    const file = `/proc/${this.#pid}/root${path}`;
    writeFileSync(file, text);
    chmodSync(file, mode);
  }

  /** Starts Docker and imports a busybox image under each name in IMAGES. */
  async startDocker(): Promise<void> {
    packImage(`/proc/${this.#pid}/root/tmp`);
    await this.ok(`dockerd --storage-driver=vfs >/var/log/dockerd.log 2>&1 &
      until docker version >/dev/null 2>&1; do sleep 0.1; done
      for name in ${IMAGES.join(' ')}; do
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
    return ['nsenter', `--target=${this.#pid}`, '--all', 'env', `PATH=${ENGINE_PATH}`];
  }
}
