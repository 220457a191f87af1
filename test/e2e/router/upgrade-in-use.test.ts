/**
 * Upgrades a network that the previous release has built, one host at a time and under traffic.
 * Whatever ran must keep running.
 *
 *   client ── [host2: worker] ── [host1: admin] ── nas      host3, a worker, reaches host1 only
 *                  └──────────── [host3: worker]            through host2. host4 joins afterwards.
 *
 * @tools docker git iptables redis socat
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { e2e } from '../../support/e2e.ts';
import {
  connectHosts,
  createProject,
  installCompose,
  move,
  printLogs,
  problemsOn,
  removeContainers,
  requireCompose,
} from '../../support/lab/compose-hosts.ts';
import type { Host } from '../../support/lab/host.ts';
import { requirePreviousRelease } from '../../support/lab/previous-release.ts';
import { programsOfImages } from '../../support/lab/stand-in-images.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { NEAR } from '../../support/lab/underlay.ts';
import { WholeHost } from '../../support/lab/whole-host.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

// npm puts this checkout's `weave` first, which would hide the release that a host has installed.
process.env['PATH'] = process.env['PATH']?.replaceAll(/[^:]*node_modules\/\.bin:/g, '');

const SOON_MS = 30_000;
const RESTARTING = '/run/restarting';
const BLOG = `
services:
  db:
    image: redis:alpine
    command: [redis-server, --appendonly, 'yes']
    volumes: [data:/data]
    stop_signal: SIGKILL
  app: { image: busybox, stop_signal: SIGKILL }
volumes: { data: {} }`;
const serve = (port: number): string =>
  `socat TCP-LISTEN:${port},fork,reuseaddr PIPE >/dev/null 2>&1 &`;
const echo = (target: string): string => `echo :1 | socat -t60 - TCP:${target}`;

/** A client that writes a line for each reply, and the word FAILED for each failure. */
class Client {
  readonly #log: string;

  private constructor(log: string) {
    this.#log = log;
  }

  /** Runs a script in the background, and waits for its first reply. */
  static async start(host: WholeHost, name: string, script: string, prefix = ''): Promise<Client> {
    writeFileSync(host.pathOf(`/run/${name}.sh`), script);
    await host.ok(`${prefix} sh /run/${name}.sh >/run/${name}.log 2>&1 </dev/null &`);
    const client = new Client(host.pathOf(`/run/${name}.log`));
    await client.waitForReply();
    return client;
  }

  /**
   * Opens a new connection twice a second, once the first has succeeded. The router is its host's
   * DNS server, so a lookup is repeated if it fails while that router is being replaced.
   */
  static repeat(host: WholeHost, name: string, request: string, prefix = ''): Promise<Client> {
    const script = `until (${request}) 2>/dev/null | grep -q '^:'; do sleep 0.5; done
      while sleep 0.5; do
        out=$( (${request}) 2>&1)
        case $out in *getaddrinfo* | *'bad address'*) [ -e ${RESTARTING} ] && continue; esac
        echo "$out" | grep '^:' || echo "FAILED $out"
      done`;
    return Client.start(host, name, script, prefix);
  }

  get replies(): string[] {
    const text = readFileSync(this.#log, 'utf8');
    assert.doesNotMatch(text, /FAILED/, `${SAFETY_VIOLATION}: ${this.#log}: ${text.slice(-300)}`);
    return text.match(/^:\d+/gm) ?? [];
  }

  async waitForReply(): Promise<void> {
    const before = this.replies.length;
    await waitFor(`a reply in ${this.#log}`, SOON_MS, () => this.replies.length > before + 1);
  }
}

const ORDERS = { first: [0, 1, 2], last: [2, 1, 0] };

for (const [title, order] of Object.entries(ORDERS)) {
  const tools = [...programsOfImages(['redis:alpine']), 'socat'];
  e2e(`a network in use is upgraded with its admin ${title}`, tools, async (lab, t) => {
    const compose = requireCompose(t);
    const release = compose && (await requirePreviousRelease(t));
    if (!compose || !release) return;
    const network = { ...NEAR, ipv4: '192.0.2.' };
    const { hosts: labHosts } = switchedHosts(lab, 4, { network, underlay: '4' });
    const all = await Promise.all(labHosts.map((host) => WholeHost.boot(host, {})));
    const [home, server, cabin, later] = all as [WholeHost, WholeHost, WholeHost, WholeHost];
    const hosts = [home, server, cabin];
    (labHosts[0] as Host).block(labHosts[2] as Host);
    for (const host of hosts) host.installPrograms(release.dist);
    await Promise.all(
      [home, server].map(async (host) => {
        await host.startDocker();
        await host.importBusyboxImages();
        await installCompose(host, compose, ['redis:alpine']);
      }),
    );
    await connectHosts([home, server], []);
    const maps = await home.ok(`cat /proc/$(weave report -f '{{.WeaveNet.pid}}')/maps`);
    assert.match(maps, /weave-net\/release-/);
    const issued = await home.ok('weave join-token --uses 2 --grant web');
    const join = `echo ${/weave-[\w-]{54,}/.exec(issued)?.[0]} | weave join 192.0.2.2`;
    await cabin.ok(`set -e; ${join}; ip netns add web; weave attach --name web web`);
    await home.ok(`set -e; ip netns add nas; ip link add lan up type veth peer name eth0 netns nas
      ip addr add 192.168.1.2/24 dev lan; ip -n nas addr add 192.168.1.9/24 dev eth0
      ip -n nas link set eth0 up; ip netns exec nas ${serve(445)}
      ip netns add vault; weave attach --name vault vault; ip netns exec vault ${serve(8200)}
      ${serve(25)} ${serve(26)} ${serve(8096)}
      weave allow web vault:8200; weave allow --yes host2 host1:8096
      weave route add 192.168.1.0/24; weave publish host2:25 host1:25`);
    await server.ok(serve(22));
    const files = { 'compose.yaml': BLOG };
    const [homeBlog, serverBlog] = [home, server].map((host) => createProject(host, 'blog', files));
    assert.ok(homeBlog && serverBlog);
    for (const shell of [homeBlog, serverBlog]) await move(shell, 'host1=db host2=app');
    const post = `docker exec blog-app-1 sh -c "printf 'INCR posts\\r\\nQUIT\\r\\n' | nc db 6379"`;
    const stream = `while :; do echo :1; sleep 0.5; done | socat - TCP:vault:8200; echo FAILED`;
    const inWeb = 'ip netns exec web';
    const blog = await Client.repeat(server, 'blog', post);
    const clients = [
      blog,
      await Client.repeat(cabin, 'rule', echo('vault:8200'), inWeb),
      ...(await Promise.all([
        Client.start(cabin, 'stream', stream, inWeb),
        Client.repeat(cabin, 'route', echo('192.168.1.9:445')),
        Client.repeat(later, 'publication', echo('192.0.2.2:25')),
        Client.repeat(home, 'to-worker', echo('host2.weave.local:22')),
        Client.repeat(server, 'to-admin', echo('host1.weave.local:8096')),
      ])),
    ];
    assert.match(await home.ok('weave trace host1 host3 22 || true'), /-> \S*host2/);
    const readPolicies = () =>
      home.ok('weave allow --export; weave publish; weave join-token list | cut -c1-32');
    const listContainers = () => Promise.all([home, server].map((host) => host.ok('docker ps -q')));
    const containers = await listContainers();
    const policies = (await readPolicies()).split('\n');

    try {
      for (const host of order.map((index) => hosts[index] as WholeHost)) {
        host.installPrograms();
        const output = await host.ok(`touch ${RESTARTING}; weave launch --take-over 2>&1`);
        assert.doesNotMatch(output, /weave-[\w-]{54}/);
        await Promise.all(clients.map((client) => client.waitForReply()));
        await host.ok(`rm ${RESTARTING}`);
        if (host !== home) continue;
        // The server may still run the previous release, and must forward a new publication too.
        await home.ok('weave publish host2:26 host1:26');
        clients.push(await Client.repeat(later, 'new-publication', echo('192.0.2.2:26')));
      }
      await waitFor('weave doctor to find no faults', SOON_MS, async () => {
        const problems = await Promise.all(hosts.map(problemsOn));
        assert.deepEqual(problems, [[], [], []]);
        return true;
      });
    } catch (error) {
      printLogs(t, hosts);
      throw error;
    }

    const after = (await readPolicies()).split('\n');
    assert.deepEqual(
      policies.filter((line) => !after.includes(line)),
      [],
    );
    assert.deepEqual(await listContainers(), containers);
    const posts = blog.replies.map((reply) => Number(reply.slice(1)));
    assert.deepEqual(
      posts,
      posts.map((_, index) => (posts[0] as number) + index),
    );
    assert.match(await home.ok('weave allow'), /closed to workers, with their workloads: host1/);
    await later.ok(join);
    await home.ok('weave publish --remove host2:25');
    assert.doesNotMatch(await home.ok('weave allow --export'), /any host1:25/, SAFETY_VIOLATION);
    await removeContainers([home, server]);
  });
}
