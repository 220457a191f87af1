/**
 * Types the commands of "Install" and "Move from Flannel" in docs/kubernetes.md, and checks
 * the pod range that results. Only Docker, SSH and `reboot` are replaced, and Flannel is imitated.
 *
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join, relative } from 'node:path';
import { type TestContext, test } from 'node:test';
import { Cluster, type ClusterOptions } from '../support/cluster/cluster.ts';
import { imitateFlannel } from '../support/cluster/flannel.ts';
import { BUSYBOX_IMAGE } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { type Programs, requirePrograms } from '../support/cluster/programs.ts';
import {
  inPod,
  queryWebServer,
  readyPods,
  WEB_PORT,
  webPod,
  webService,
} from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import type { RunResult } from '../support/shell.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 90_000;
const KUBEADM_PODS = '10.244.0.0/16';
const REGISTRY = 'registry.test';
const VERSION: string = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8')).version;
const BUILT_IMAGE = `docker.io/library/weave-net:${VERSION}`;

/** Returns the code blocks of a section, and checks that the tests below know all of them. */
function readBlocks<Name extends string>(file: string, title: string, names: readonly Name[]) {
  const sections = readFileSync(join(projectRoot, file), 'utf8').split(/^## /m);
  const section = sections.find((text) => text.startsWith(`${title}\n`)) ?? '';
  const blocks = [...section.matchAll(/```\w+\n(.*?)```/gs)].map(([, block = '']) => block);
  assert.equal(blocks.length, names.length, title);
  return Object.fromEntries(names.map((name, at) => [name, blocks[at]])) as Record<Name, string>;
}

const GUIDE = 'docs/kubernetes.md';
const INSTALL = readBlocks(GUIDE, 'Install', [
  ...(['withRegistry', 'withoutRegistry', 'wait', 'ping', 'policy', 'helm', 'kustomize'] as const),
]);
const FLANNEL = readBlocks(GUIDE, 'Move from Flannel', ['remove', 'onEveryNode']);
const README = readBlocks('README.md', 'Run it on Kubernetes', ['install']);

/** Splits a block into commands, of which only a here-document has several lines. */
const commandsOf = (block: string): string[] => block.match(/.*<<END\n[\s\S]*?\nEND|.+/g) ?? [];

/** A shell in the top directory of the clone. */
class Terminal {
  readonly #cluster: Cluster;
  readonly #placeholders: Readonly<Record<string, string>>;
  /** The assignments that have been typed so far. */
  #variables = '';

  constructor(cluster: Cluster, folder: string) {
    this.#cluster = cluster;
    const nodes = { NODE1: 'node-1', NODE2: 'node-2', NODE: 'node-1' };
    const PROJECT = relative(folder, projectRoot);
    this.#placeholders = { ...nodes, REGISTRY, VERSION, PROJECT, FOLDER: folder, SECRET: 'pull' };
  }

  fillIn(text: string): string {
    return text.replaceAll(/\b[A-Z]+\d?\b/g, (word) => this.#placeholders[word] ?? word);
  }

  /**
   * Runs a command, on the node if it contains `ssh`. `docker build` only checks its arguments,
   * and `docker save` prints the archive that the cluster's nodes have imported.
   */
  run(command: string): Promise<RunResult> {
    const archive = join(this.#placeholders['FOLDER'] ?? '', '../images/product.tar');
    const script = `set -o pipefail; cd ${projectRoot}; ${this.#variables}
      ssh() { shift; "$@"; }
      docker() {
        if [ $1 = save ]; then [ "$2" = weave-net:${VERSION} ] && cat ${archive}; return; fi
        [[ "$*" =~ -f\\ (.*)\\ -t\\ (${REGISTRY}/)?weave-net:${VERSION}\\ \\.$ ]] && test -f \${BASH_REMATCH[1]}
      }
      ${this.fillIn(command)}`;
    const [node] = this.#cluster.nodes as [ClusterNode];
    const argv = ['bash', '-c', script];
    const options = { timeoutMs: LIMIT_MS };
    return command.includes('| ssh ') ? node.exec(argv, options) : this.#cluster.run(argv, options);
  }

  /** Types each command of a block, checks that it succeeds, and returns their outputs. */
  async type(block: string): Promise<string[]> {
    const outputs: string[] = [];
    for (const command of commandsOf(block)) {
      const { code, stdout, stderr } = await this.run(command);
      assert.equal(code, 0, `${command}\n${stdout}${stderr}`);
      if (/^\w+=/.test(command)) this.#variables += `${command}\n`;
      outputs.push(stdout);
    }
    return outputs;
  }
}

interface Fixture {
  readonly cluster: Cluster;
  readonly programs: Programs;
  readonly terminal: Terminal;
  /** An empty directory. */
  readonly folder: string;
  /** Runs a subtest, and prints the state of the cluster if it fails. */
  readonly step: (name: string, body: () => Promise<void>) => Promise<void>;
}

async function withCluster(
  t: TestContext,
  options: ClusterOptions,
  body: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, options);
    // Stand in for the registries, by giving the images the names that the guide uses.
    for (const node of cluster.nodes) {
      await ctr(node, 'tag', BUILT_IMAGE, `${REGISTRY}/weave-net:${VERSION}`);
      await ctr(node, 'tag', BUSYBOX_IMAGE, 'docker.io/library/busybox:1.37');
    }
    const folder = join(lab.folder, 'overlay');
    mkdirSync(folder);
    const terminal = new Terminal(cluster, folder);
    const step: Fixture['step'] = (name, run) =>
      t.test(name, (subtest) =>
        run().catch(async (error: unknown) => {
          const { stdout } = await terminal.run(`kubectl get pods -A -o wide
            kubectl get events -A --field-selector type=Warning
            kubectl -n kube-system logs -l name=weave-net --prefix --tail 25`);
          subtest.diagnostic(stdout);
          throw error;
        }),
      );
    await body({ cluster, programs, terminal, folder, step });
  });
}

async function ctr(node: ClusterNode, ...args: string[]): Promise<void> {
  const { code, stderr } = await node.exec(['ctr', '-n', 'k8s.io', 'images', ...args]);
  assert.equal(code, 0, stderr);
}

async function statusOn(cluster: Cluster, node: ClusterNode): Promise<string> {
  const pod = await cluster.podOn(node);
  return await cluster.kubectlOk('-n', 'kube-system', 'exec', pod, '--', 'weave', 'status');
}

const NODE_PORTS = { a: 30_080, b: 30_081 };
const localService = ([name, nodePort]: [string, number]): object =>
  webService(name, {
    type: 'NodePort',
    externalTrafficPolicy: 'Local',
    ports: [{ port: 80, targetPort: WEB_PORT, nodePort }],
  });

test("a kubeadm cluster moves from Flannel and keeps kubeadm's pod range", (t) =>
  withCluster(t, { nodes: 2, podSubnet: KUBEADM_PODS, nftables: ['node-2'] }, async (fixture) => {
    const { cluster, programs, terminal, step } = fixture;
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    /** Connects to a port of the pod's own node. The only backend is on the other node. */
    const askOwnNode = async (pod: 'a' | 'b'): Promise<string> => {
      const [node, port] = pod === 'a' ? [first, NODE_PORTS.b] : [second, NODE_PORTS.a];
      return (await queryWebServer(inPod(cluster, pod), node.address, port)).by;
    };
    await imitateFlannel(cluster, programs, KUBEADM_PODS);
    const services = Object.entries(NODE_PORTS).map(localService);
    await cluster.apply([webPod('a', first), webPod('b', second), ...services]);
    await waitFor('traffic over Flannel', LIMIT_MS, async () => (await askOwnNode('a')) === 'b');

    const before = await Promise.all(cluster.nodes.map((node) => cluster.containersOn(node)));
    await terminal.type(FLANNEL.remove);
    for (const node of cluster.nodes) {
      const script = `reboot() { echo rebooting; }\n${FLANNEL.onEveryNode}`;
      assert.equal((await node.exec(['sh', '-ec', script])).stdout, 'rebooting\n');
      await node.powerOff();
    }
    await Promise.all(cluster.nodes.map((node) => node.boot()));

    await step('the routers connect, and both forms of weave status work', async () => {
      await terminal.type(INSTALL.withRegistry);
      const [, connections = '', status = ''] = await terminal.type(INSTALL.wait);
      for (const line of connections.trim().split('\n'))
        assert.match(line, /established +encrypted/);
      assert.match(status, /Range: 10\.244\.0\.0\/16/);
      assert.doesNotMatch(status, /kube-proxy/);
      const [, applied = ''] = await terminal.type(README.install);
      assert.doesNotMatch(applied, /created/);
    });

    await step("Flannel's pods run again, on Weave Net", async () => {
      for (const [index, node] of cluster.nodes.entries()) {
        await cluster.waitReboot(node, before[index] ?? new Set());
        assert.doesNotMatch((await node.exec(['ip', 'link'])).stdout, /cni0|flannel/);
      }
      const pods = await readyPods(cluster, ['a', 'b']);
      const [a, b = ''] = ['a', 'b'].map((name) => pods.get(name)?.status.podIP);
      const response = await queryWebServer(inPod(cluster, 'a'), b, WEB_PORT);
      assert.deepEqual(response, { by: 'b', client: a });
    });

    await step(
      "a pod reaches its own node's port of a Service with externalTrafficPolicy Local",
      async () => {
        await waitFor('iptables mode', LIMIT_MS, async () => (await askOwnNode('a')) === 'b');
        await waitFor('nftables mode', LIMIT_MS, async () => (await askOwnNode('b')) === 'a');
      },
    );

    await step('the ping succeeds until the policy isolates its target', async () => {
      assert.match((await terminal.type(INSTALL.ping)).at(-1) ?? '', /3 packets received/);
      const [apply = '', explain = '', ping = '', ...cleanUp] = commandsOf(INSTALL.policy);
      await terminal.type(apply);
      assert.match((await terminal.run(explain)).stdout, /denied/);
      assert.match((await terminal.run(ping)).stdout, / 0 packets received/, SAFETY_VIOLATION);
      await terminal.type(cleanUp.join('\n'));
    });

    await step(
      "weave status warns about kube-proxy's cluster CIDR, and its fix works",
      async () => {
        const restartProxy = async (clusterCIDR: string): Promise<void> => {
          await first.configureProxy({ clusterCIDR });
          await cluster.kubectlOk('delete', 'pods', '-nkube-system', '-l', 'k8s-app=kube-proxy');
        };
        const readFix = async (): Promise<string | undefined> =>
          /--cluster-cidr\) to (\S+),/.exec(
            (await statusOn(cluster, first)).replace(/\s+/g, ' '),
          )?.[1];
        await restartProxy('10.50.0.0/16');
        const fix = await waitFor('the warning', LIMIT_MS, readFix, 3_000);
        assert.equal(await askOwnNode('a'), '');
        await restartProxy(fix);
        await waitFor('the Service', LIMIT_MS, async () => (await askOwnNode('a')) === 'b');
        await waitFor('no warning', LIMIT_MS, async () => (await readFix()) === undefined, 3_000);
      },
    );
  }));

const LIKE_K3S = { podSubnet: '10.42.0.0/16', serviceSubnet: '10.43.0.0/16', bare: ['node-1'] };

test("each way to install works with k3s's ranges and dual stack", (t) =>
  withCluster(
    t,
    { nodes: 1, families: [4, 6], ...LIKE_K3S },
    async ({ cluster, terminal, folder, step }) => {
      const [node] = cluster.nodes as [ClusterNode];
      const expectWorkingNetwork = async (name: string): Promise<void> => {
        await cluster.waitRollout();
        await cluster.apply([webPod(name, node), webService(name)]);
        const { podIPs = [] } = (await readyPods(cluster, [name])).get(name)?.status ?? {};
        assert.match(podIPs.map(({ ip }) => ip).join(), /^10\.42\..*,fd00:10:244::/);
        assert.doesNotMatch(await statusOn(cluster, node), /kube-proxy/);
        const address = await cluster.kubectlOk(
          'get',
          'svc',
          name,
          '-o=jsonpath={.spec.clusterIP}',
        );
        await waitFor('the Service', LIMIT_MS, async () => {
          return (await queryWebServer(inPod(cluster, name), address)).by === name;
        });
      };

      await step('without a registry', async () => {
        await ctr(node, 'remove', BUILT_IMAGE);
        await terminal.type(INSTALL.withoutRegistry);
        await expectWorkingNetwork('imported');
      });

      await step('with kustomize', async () => {
        writeFileSync(join(folder, 'kustomization.yaml'), terminal.fillIn(INSTALL.kustomize));
        await terminal.type(/for: (.*)/.exec(INSTALL.kustomize)?.[1] ?? 'false');
        await expectWorkingNetwork('kustomized');
      });

      await step('with Helm', async () => {
        await terminal.type('kubectl delete --cascade=foreground -k FOLDER');
        await terminal.type(INSTALL.helm);
        await expectWorkingNetwork('charted');
      });
    },
  ));
