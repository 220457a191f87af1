/**
 * Runs the container image's file tree in a chroot. Checks that the entrypoint sets up a node, and
 * that the CLI works as it would through `kubectl exec`.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import { KubernetesApi } from '../../support/fakes/kubernetes-api.ts';
import type { Host } from '../../support/lab/host.ts';
import { buildImageTree } from '../../support/lab/image-tree.ts';
import { logOf } from '../../support/lab/kube-node.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 90_000;

/** Shell script that runs its arguments in a chroot of the image, with the DaemonSet's mounts. */
const IN_TREE = [
  'mount -t proc proc "$0/proc"',
  'mount --rbind /dev "$0/dev"',
  'mount -t sysfs sysfs "$0/sys"',
  'exec chroot "$0" "$@"',
].join(' && ');

e2e(
  'the container image sets up a node, serves weave status and exits cleanly on SIGTERM',
  ['ldd', 'chroot', 'unshare'],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    const { root, entry } = buildImageTree(join(h1.folder, 'image'));
    writeFileSync(join(root, 'host/etc/machine-id'), `${'5e'.repeat(16)}\n`);
    const inTree = (argv: readonly string[]): string[] => [
      ...['unshare', '-m', '--propagation', 'private', 'sh', '-c', IN_TREE, root],
      ...argv,
    ];
    const env = {
      PATH: '/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin',
      HOSTNAME: 'node-a',
      IPALLOC_RANGE: '10.44.0.0/16',
      EXPECT_NPC: '0',
      CNI_BIN_DIR: join(root, 'host/opt/cni/bin'),
      EXTRA_ARGS: '--proc-path /proc',
      KUBE_API: api.url,
    };
    const pod = lab.start(h1.netns, inTree(entry), { label: 'image', cwd: '/', env });
    await waitFor('the node condition', LIMIT_MS, () => {
      assert.ok(pod.running(), logOf(pod));
      return api.patches[0];
    });
    const status = await lab.exec(h1.netns, inTree(['weave', 'status']), { env });
    assert.match(status.stdout, /Name: .*\(node-a\)/, status.stderr);
    assert.match(status.stdout, /Range: 10\.44\.0\.0\/16/);
    // The installed CNI plugin runs outside the image, without Node in PATH.
    const plugin = [
      'env',
      '-i',
      'PATH=/none',
      'CNI_COMMAND=VERSION',
      `${env.CNI_BIN_DIR}/weave-net`,
    ];
    const version = await lab.exec(h1.netns, plugin);
    assert.match(version.stdout, /"supportedVersions"/, version.stderr);
    // The image lacks files such as /etc/protocols, which must not cause errors.
    assert.doesNotMatch(logOf(pod), /^ERRO/m);
    // The init script used by Weave Net 2 manifests prints migration instructions.
    const old = await lab.exec(h1.netns, inTree(['sh', '/home/weave/init.sh']), { env });
    assert.equal(old.code, 1);
    assert.match(old.stderr, /delete the DaemonSet without its pods/);
    pod.kill('SIGTERM');
    assert.equal(await pod.ended, 0);
  },
);
