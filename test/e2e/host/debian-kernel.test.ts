/**
 * Runs offload-guard.test.ts on Debian's kernel, which accepts virtio headers that newer kernels
 * refuse. QEMU boots the kernel of this machine's Debian release, on this machine's file system.
 *
 * @safety
 * @tools qemu-system-x86_64
 */
import assert from 'node:assert/strict';
import { mkdtempSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { provideTree, treePath, treeScript } from '../../support/lab/machine.ts';
import { requireRealRoot, requireTool } from '../../support/requirements.ts';
import { run } from '../../support/shell.ts';

const TEST_FILE = fileURLToPath(new URL('offload-guard.test.ts', import.meta.url));
const TIMEOUT_MS = 18 * 60_000;

/** Unpacks the kernel, and builds an initramfs that mounts the root and runs `$script` there. */
const MAKE_KERNEL = treeScript(`
mkdir -p "$TREE.new/initramfs/host"; cd "$TREE.new"
apt-get download $(apt-cache depends linux-image-amd64 | awk '/Depends/ { print $2 }') >&2
dpkg-deb -x linux-image-*.deb .; rm *.deb
test -e lib || ln -s usr/lib lib
mv boot/vmlinuz-* kernel
release=$(ls lib/modules)
depmod -b . $release
modules=$(modprobe -d "$PWD" -S $release -aD virtio_pci 9pnet_virtio 9p | awk '/^insmod/ && !seen[$2]++ { print $2 }')
cd initramfs
cp $(command -v busybox) $modules .
cat > init <<END
#!/busybox sh
for module in $(basename -a $modules | xargs); do /busybox insmod /\\$module; done
/busybox mount -t 9p -o ro,cache=loose,msize=512000 root /host
exec /busybox switch_root /host /bin/sh \\$script
END
chmod +x init
find . | busybox cpio -o -H newc > ../initrd`);
const KERNEL = treePath('debian-kernel', MAKE_KERNEL);

const INIT = `
export HOME=/root PATH=${process.env['PATH']} TMPDIR=/dev/shm
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
mkdir /dev/shm; mount -t tmpfs shm /dev/shm; mount -t tmpfs run /run
ln -s /proc/self/fd /dev/fd; ln -s fd/0 /dev/stdin
printf '#!/bin/sh\\nexec modprobe -d ${KERNEL} "$@"\\n' > /dev/modprobe
chmod +x /dev/modprobe; echo /dev/modprobe > /proc/sys/kernel/modprobe
/dev/modprobe -a tun overlay
echo "kernel: $(uname -v)"
${process.execPath} --test-reporter=tap ${TEST_FILE} 2>&1 | cat
echo o > /proc/sysrq-trigger; sleep 60`;

test("hostile offload requests are dropped on Debian's kernel", async (t) => {
  if (process.arch !== 'x64') return t.skip('needs an x86-64 machine');
  if (!requireTool(t, 'qemu-system-x86_64') || !requireRealRoot(t)) return;
  const problem = await provideTree(KERNEL, MAKE_KERNEL);
  if (problem !== null) return t.skip(problem);
  const script = join(mkdtempSync(join(tmpdir(), 'weave-kernel-')), 'init');
  writeFileSync(script, INIT);
  const { stdout, stderr } = await run(
    [
      ...['qemu-system-x86_64', '-cpu', 'Westmere', '-m', '1536', '-no-reboot'],
      ...['-nodefaults', '-display', 'none', '-serial', 'stdio'],
      ...['-kernel', `${KERNEL}/kernel`, '-initrd', `${KERNEL}/initrd`],
      ...['-append', `console=ttyS0 quiet panic=-1 mitigations=off script=${script}`],
      ...['-virtfs', 'local,path=/,mount_tag=root,security_model=none,readonly=on,multidevs=remap'],
    ],
    { timeoutMs: TIMEOUT_MS },
  );
  for (const line of stdout.match(/(kernel:|without the guard).*/g) ?? []) t.diagnostic(line);
  assert.match(stdout, /# pass [1-9]\d*\s+# fail 0\s+# cancelled 0\s+# skipped 0/, stdout + stderr);
});
