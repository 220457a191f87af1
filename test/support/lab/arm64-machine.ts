/**
 * Boots a minimal Debian for arm64, with Debian's kernel, under QEMU's full-system emulation. The
 * disk image is built once and cached, and each test's changes are discarded.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import type { TestContext } from 'node:test';
import { errorText } from '../../../lib/core/errors.ts';
import { type RunResult, runOk } from '../shell.ts';
import { waitFor } from '../wait.ts';
import { provideTree, treePath, treeScript } from './machine.ts';

const ARM64_ADDRESS = '192.0.2.64';
const SHELL_PORT = 23;
/** systemd, the package's declared dependencies, and two programs that generate traffic. */
const PACKAGES = 'systemd-sysv,udev,iproute2,nftables,iputils-ping,socat,libatomic1';
const BOOT_DEADLINE_MS = 300_000;
const COMMAND_TIMEOUT_MS = 300_000;

/**
 * debootstrap runs arm64 programs through binfmt_misc. systemd registers the emulator there, and on
 * other machines this script does so until it ends. Each connection to SHELL_PORT gets a shell.
 */
const MAKE_IMAGE = treeScript(`
formats=/proc/sys/fs/binfmt_misc
test -e $formats/register || mount -t binfmt_misc none $formats
if ! test -e $formats/qemu-aarch64; then
  cat /usr/lib/binfmt.d/qemu-aarch64.conf > $formats/register
  trap 'echo -1 > $formats/qemu-aarch64' EXIT
fi
root=$TREE.new/root
mkdir -p "$root"
debootstrap --arch=arm64 --variant=minbase --include=${PACKAGES} trixie "$root" "$@" >&2
chroot "$root" apt-get install -qy --no-install-recommends linux-image-cloud-arm64 initramfs-tools >&2
cd "$root/etc/systemd/system"
cat > shell.socket <<END
[Socket]
ExecStartPre=ip address add ${ARM64_ADDRESS}/24 dev eth0
ExecStartPre=ip link set eth0 up
ListenStream=0.0.0.0:${SHELL_PORT}
Accept=yes
[Install]
WantedBy=sockets.target
END
cat > shell@.service <<END
[Service]
ExecStart=-/bin/sh
StandardInput=socket
KillMode=process
END
cd /
systemctl --root="$root" enable shell.socket >&2
echo arm > "$root/etc/hostname"
echo nameserver 192.0.2.254 > "$root/etc/resolv.conf"
echo virtio_net > "$root/etc/modules-load.d/network.conf"
rm -rf "$root"/var/cache/apt/archives/*.deb
cp "$root"/boot/vmlinuz-* "$TREE.new/kernel"
cp "$root"/boot/initrd.img-* "$TREE.new/initrd"
mkfs.ext4 -q -d "$root" "$TREE.new/disk" 3G >&2
rm -rf "$root"`);
const IMAGE = treePath('trixie-arm64', MAKE_IMAGE);

/** Builds the disk image unless it is cached. Returns an error message, or null on success. */
export const provideArm64Image = (): Promise<string | null> => provideTree(IMAGE, MAKE_IMAGE);

export class Arm64Machine {
  /**
   * Boots a machine with the package at /tmp/weave-net.deb. Skips the test and returns null if the
   * disk image cannot be built.
   */
  static async boot(t: TestContext, bridge: string, deb: string): Promise<Arm64Machine | null> {
    const problem = await provideArm64Image();
    if (problem !== null) {
      t.skip(problem);
      return null;
    }
    await runOk(['ip', 'tuntap', 'add', 'arm', 'mode', 'tap']);
    await runOk(['ip', 'link', 'set', 'arm', 'master', bridge, 'up']);
    const folder = mkdtempSync(join(tmpdir(), 'weave-arm64-'));
    const log = join(folder, 'console');
    const qemu = spawn(
      'qemu-system-aarch64',
      [
        // The Neoverse N1 is the core of Graviton 2 and Ampere Altra, and close to a Raspberry Pi 5's.
        ...['-machine', 'virt', '-cpu', 'neoverse-n1', '-smp', '2', '-m', '2048'],
        ...['-nodefaults', '-display', 'none', '-serial', `file:${log}`],
        ...['-kernel', `${IMAGE}/kernel`, '-initrd', `${IMAGE}/initrd`],
        ...['-append', 'root=/dev/vda rw quiet net.ifnames=0 console=ttyAMA0'],
        ...['-drive', `file=${IMAGE}/disk,format=raw,if=virtio,snapshot=on`],
        ...['-drive', `file=${deb},format=raw,if=virtio,readonly=on`],
        ...['-netdev', 'tap,id=cable,ifname=arm,script=no,downscript=no'],
        ...['-device', 'virtio-net-pci,netdev=cable,romfile=', '-device', 'virtio-rng-pci'],
      ],
      { stdio: ['ignore', 'ignore', 'inherit'] },
    );
    t.after(async () => {
      const ended = once(qemu, 'exit');
      if (qemu.kill('SIGKILL')) await ended;
      rmSync(folder, { recursive: true });
    });
    const machine = new Arm64Machine();
    const hasBooted = async (): Promise<boolean> =>
      /running|degraded/.test((await machine.sh('systemctl is-system-running --wait')).stdout);
    await waitFor('the boot to finish', BOOT_DEADLINE_MS, hasBooted, 1000).catch((error) => {
      throw new Error(`${errorText(error)}\n${readFileSync(log, 'utf8')}`);
    });
    await machine.ok(`head -c ${statSync(deb).size} /dev/vdb > /tmp/weave-net.deb`);
    return machine;
  }

  /** Runs a shell command in the machine. */
  async sh(command: string): Promise<RunResult> {
    const socket = connect(SHELL_PORT, ARM64_ADDRESS);
    socket.setTimeout(COMMAND_TIMEOUT_MS, () => socket.destroy(new Error(`timeout: ${command}`)));
    // The shell must not pass its socket on, or a background process would keep it open.
    socket.write(`d=$(mktemp -d); (\n${command}\n) </dev/null >$d/1 2>$d/2
      printf '%s\\0' $?; cat $d/1; printf '\\0'; cat $d/2; exit\n`);
    const [code, stdout = '', stderr = ''] = (await text(socket)).split('\0');
    return { code: code === '' ? null : Number(code), stdout, stderr };
  }

  /** Runs a shell command in the machine and returns its output. Throws if the command fails. */
  async ok(command: string): Promise<string> {
    const { code, stdout, stderr } = await this.sh(command);
    if (code !== 0) throw new Error(`${command} exited with ${code}: ${stdout}${stderr}`);
    return stdout;
  }
}
