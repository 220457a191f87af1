/**
 * A workload that has run for long looks like one attached a minute ago: after each event in the
 * life of a host, old workloads of all kinds are compared with new ones.
 *
 *   [h1: one of each kind] ──┐
 *   [h2: far]              ──┼── switch     h1 runs alone at first, and joins the others later
 *   [h3]                   ──┘
 *
 * A new kind of workload, or a new event, is one more entry of the lists below.
 *
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import type { TestContext } from 'node:test';
import { e2e, PASSWORD } from '../../support/e2e.js';
import { CniRuntime } from '../../support/lab/cni.js';
import { DockerHost } from '../../support/lab/docker.js';
import type { Host, RouterOptions } from '../../support/lab/host.js';
import type { Lab } from '../../support/lab/lab.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { waitFor } from '../../support/wait.js';

const RANGE = '10.36.0.0/16';
/** Hosts of the network that h1 joins have these, too. */
const FIRST_ADDRESSES = 4;
const SETTLE_MS = 4_000;

interface Sample {
  /** Path of its namespace. A container has another one after each start. */
  netns(): string | Promise<string>;
  /** In words of a shell inside. */
  readonly interfaceName: string;
  /** As users know it. */
  readonly name: string;
  /** File with the name servers that its programs ask; it may be missing. */
  readonly resolvers: string;
  end(): Promise<unknown>;
}

class Stage {
  readonly lab: Lab;
  readonly host: Host;
  readonly others: readonly [Host, Host];
  #count = 0;
  /** null: the host has no Docker. */
  docker: DockerHost | null = null;
  options: Record<string, readonly string[]> = { range: ['--ipalloc-range', RANGE] };
  password: string | null = null;

  constructor(lab: Lab, [host, ...others]: readonly [Host, Host, Host]) {
    this.lab = lab;
    this.host = host;
    this.others = others;
  }

  label(): string {
    this.#count += 1;
    return `w${this.#count}`;
  }

  get routerOptions(): RouterOptions {
    const args = Object.values(this.options).flat();
    return this.password === null ? { args } : { args, password: this.password };
  }

  /** With other settings. */
  async restart(changed: Readonly<Record<string, readonly string[]>> = {}): Promise<void> {
    this.options = { ...this.options, ...changed };
    await this.host.stopRouter();
    await this.host.startRouter(this.routerOptions);
  }

  async attach(...words: readonly string[]): Promise<Sample> {
    const name = this.lab.addNetns(this.label());
    await this.host.weaveOk('attach', ...words, name);
    const end = (): Promise<unknown> => this.host.weaveOk('detach', name);
    return { ...named(name), interfaceName: 'ethwe', end };
  }

  /** @param options of `docker run`. */
  async container(interfaceName: string, ...options: readonly string[]): Promise<Sample> {
    const docker = this.docker as DockerHost;
    const name = this.label();
    await docker.run(name, ...options);
    return {
      netns: async () => `/proc/${await docker.pidOf(name)}/ns/net`,
      // Its engine writes what `docker run` was told into its resolv.conf.
      interfaceName,
      name,
      resolvers: '',
      end: () => docker.ok('rm', '-f', name),
    };
  }
}

const named = (name: string): Pick<Sample, 'netns' | 'name' | 'resolvers'> => ({
  netns: () => `/run/netns/${name}`,
  name,
  resolvers: `/etc/netns/${name}/resolv.conf`,
});

const KINDS: Readonly<Record<string, (stage: Stage) => Promise<Sample>>> = {
  'a network namespace': (stage) => stage.attach(),
  'with a name': (stage) => stage.attach('--name', `named${stage.label()}`),
  'with an address of its own': (stage) => {
    return stage.attach(`10.36.200.${stage.label().slice(1)}/16`);
  },
  'without a gateway': (stage) => stage.attach('--no-gateway'),
  'a process': async ({ lab, host }) => {
    const sleep = ['unshare', '--net', 'sleep', '3000'];
    const program = lab.start(host.netns, sleep, { label: 'process' });
    const netns = `/proc/${program.pid}/ns/net`;
    await waitFor('its namespace', 5000, async () => {
      const links = ['nsenter', `--net=${netns}`, 'ip', 'link', 'show', 'eth0'];
      return (await lab.exec(host.netns, links)).code !== 0;
    });
    await host.weaveOk('attach', `${program.pid}`);
    const end = async (): Promise<void> => {
      program.kill('SIGKILL');
      await program.ended;
    };
    const name = `${program.pid}`;
    return { netns: () => netns, interfaceName: 'ethwe', name, resolvers: '', end };
  },
  'a pod': async (stage) => {
    const runtime = new CniRuntime(stage.host);
    const pod = runtime.pod(stage.label());
    await runtime.ok('ADD', pod);
    const end = (): Promise<unknown> => runtime.ok('DEL', pod);
    return { ...named(pod.netns), interfaceName: 'eth0', end };
  },
};

const CONTAINERS: typeof KINDS = {
  'a container': async (stage) => {
    const container = await stage.container('ethwe');
    await stage.host.weaveOk('attach', container.name);
    return container;
  },
  // An engine counts on when it connects a container again.
  'a container on a Docker network': (stage) =>
    stage.container('$(ip -o link | grep -o "ethwe[0-9]")', '--net=weave'),
};

const NO_IPV6 = 'workloads get no IPv6 addresses';
const OTHER_IPV6 = 'they get other ones';
const MOVED = 'the host gets another address';
const HIDDEN = 'the host is hidden';
const JOINED = 'it joins a network';
/** Kubernetes or an engine has told others of the addresses, which can't change any more. */
const KEPT: Readonly<Record<string, readonly string[]>> = {
  'a pod': [NO_IPV6, OTHER_IPV6],
  'a container on a Docker network': [OTHER_IPV6],
};

const EVENTS: Readonly<Record<string, (stage: Stage) => Promise<unknown>>> = {
  'the router starts anew': (stage) => stage.restart(),
  'another router takes over': async ({ host, routerOptions }) => {
    const before = host.router;
    const args = [...(routerOptions.args ?? []), '--take-over'];
    host.spawnRouter({ ...routerOptions, args });
    await before?.ended;
    await waitFor('the new router', 20_000, async () => {
      return (await host.api('GET', '/status')).status === 200;
    });
  },
  [MOVED]: async ({ host }) => {
    const before = (await host.weaveOk('expose')).trim().split(/\s+/);
    await host.weaveOk('expose', '10.36.100.1/16');
    await host.weaveOk('hide', `${before[0]}/16`);
  },
  'frames may be longer': (stage) => stage.restart({ mtu: ['--mtu', '1390'] }),
  'the bridge is deleted': async ({ lab, host }) => {
    lab.ip(host.netns, ['link del weave']);
    await waitFor('a new one', 20_000, async () => {
      return (await lab.exec(host.netns, ['ip', 'route', 'show', 'dev', 'weave'])).stdout !== '';
    });
  },
  [HIDDEN]: ({ host }) => host.weaveOk('hide'),
  'and has an address again': ({ host }) => host.weaveOk('expose', '10.36.100.2/16'),
  'it forwards IPv6': async ({ lab, host }) => {
    lab.sysctl(host.netns, 'net/ipv6/conf/all/forwarding', '1');
  },
  [NO_IPV6]: (stage) => stage.restart({ ipv6: ['--ipalloc-range6', ''] }),
  [OTHER_IPV6]: (stage) => stage.restart({ ipv6: ['--ipalloc-range6', 'fd11::/64'] }),
  'they get those of the network': (stage) => stage.restart({ ipv6: [] }),
  'names are off': (stage) => stage.restart({ names: ['--no-dns'] }),
  'names are on, in another domain': (stage) => {
    return stage.restart({ names: ['--dns-domain', 'other.test.'] });
  },
  'names as before': (stage) => stage.restart({ names: [] }),
  'it gets a password': async (stage) => {
    stage.password = PASSWORD;
    await stage.restart();
  },
  [JOINED]: async ({ host, others: [other] }) => {
    await host.weaveOk('connect', other.address);
    await host.waitEstablished(other);
  },
};

/** Containers start slowly, so only some of the others are among them. */
const EVENTS_OF_ENGINES: typeof EVENTS = {
  'the engine starts anew': async ({ docker }) => {
    await docker?.stop();
    await docker?.start();
  },
  'the containers start anew': async ({ docker }) => {
    await docker?.ok('restart', '-t', '0', ...(await docker.ok('ps', '-q')).split('\n'));
  },
  ...Object.fromEntries(
    Object.entries(EVENTS).filter(([event]) => [MOVED, HIDDEN, OTHER_IPV6, JOINED].includes(event)),
  ),
};

/** All that programs in a workload notice of its network, without what differs between any two. */
async function profileOf(stage: Stage, sample: Sample): Promise<string> {
  const { interfaceName, resolvers } = sample;
  const { lab, host } = stage;
  const script = [
    `ip -o addr show dev ${interfaceName} scope global; ip -o link show dev ${interfaceName}`,
    'ip route',
    'ip -6 route',
    `for gateway in $(ip route | sed -n 's/^default via \\([^ ]*\\).*/\\1/p'); do ping -c 1 -W 2 $gateway; done`,
  ].join('; echo ---; ');
  const inside = ['nsenter', `--net=${await sample.netns()}`, 'sh', '-c', script];
  const { stdout } = await lab.exec(host.netns, inside);
  const [links = '', routes = '', routes6 = '', ping = ''] = stdout.split('---\n');
  const addresses = [...links.matchAll(/inet6? (\S+)\/(\d+)/g)].map(([, address = '', bits]) => {
    return { address, bits };
  });
  const { DNS } = await host.report();
  const names = addresses.flatMap(({ address }) =>
    (DNS?.Entries ?? [])
      .filter((entry) => entry.Address === address && entry.Tombstone === 0)
      .map(({ Hostname }) => `${address} ${Hostname.replace(/^(named)?w\d+\./, 'NAME.')}`),
  );
  const text = [
    /mtu \d+/.exec(links)?.[0] ?? 'no interface',
    ...addresses.map(({ address, bits }) => `${address}/${bits}`),
    ...[routes, routes6].flatMap((lines) =>
      lines
        .split('\n')
        // Interfaces of the engine have other addresses.
        .map((line) => line.replace(/ dev (?!ethwe)\S+ .*/, '').trim())
        .sort(),
    ),
    ...(ping.match(/\d received/g) ?? []),
    existsSync(resolvers) ? readFileSync(resolvers, 'utf8') : 'no name server',
    ...names.sort(),
  ].join('\n');
  const own = (address: string): RegExp =>
    new RegExp(`${address.replaceAll('.', '\\.')}(?![\\w.:])`, 'g');
  return addresses.reduce(
    (rest, { address }) => rest.replace(own(address), address.includes(':') ? 'OWN6' : 'OWN'),
    text.replace(/^fe80::.*$/gm, 'link-local').replace(/ethwe\d/g, 'ethwe'),
  );
}

async function compareAll(
  stage: Stage,
  kinds: typeof KINDS,
  events: typeof EVENTS,
  t: TestContext,
): Promise<void> {
  const old = new Map<string, Sample>();
  for (const [kind, attach] of Object.entries(kinds)) old.set(kind, await attach(stage));
  const differences: string[] = [];
  for (const [event, happen] of Object.entries(events)) {
    await happen(stage);
    const compare = async ([kind, attach]: [string, (typeof KINDS)[string]]): Promise<void> => {
      if (KEPT[kind]?.includes(event)) return;
      const fresh = await attach(stage);
      let [was, is] = ['', ''];
      const isSame = async (): Promise<boolean> => {
        was = await profileOf(stage, old.get(kind) as Sample);
        is = await profileOf(stage, fresh);
        return was === is;
      };
      await waitFor('equality', SETTLE_MS, isSame).catch(() => {
        differences.push(`${event}: ${kind}\n${was}\n--- but a new one:\n${is}`);
      });
      await fresh.end();
    };
    await Promise.all(Object.entries(kinds).map(compare));
    t.diagnostic(`${event}: ${differences.length} differences so far`);
  }
  assert.deepEqual(differences, []);
}

/** Two hosts are a network already. */
async function prepare(lab: Lab): Promise<Stage> {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [host, other, third] = hosts;
  lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
  host.givesGateway = true;
  const options = { password: PASSWORD, args: ['--ipalloc-range', RANGE] };
  await other.startRouter(options);
  for (let n = 0; n < FIRST_ADDRESSES; n++) await other.weaveOk('attach', lab.addNetns(`far${n}`));
  await third.startRouter({ ...options, peers: [other.address] });
  return new Stage(lab, hosts);
}

e2e('old workloads look like new ones, whatever happens to their host', [], async (lab, t) => {
  const stage = await prepare(lab);
  await stage.host.startRouter(stage.routerOptions);
  await compareAll(stage, KINDS, EVENTS, t);
});

e2e('old containers do, too, whatever happens to their engine', [], async (lab, t) => {
  const stage = await prepare(lab);
  const body = async (docker: DockerHost): Promise<void> => {
    stage.docker = docker;
    stage.password = PASSWORD;
    stage.options['docker'] = docker.routerArgs;
    await stage.host.startRouter(stage.routerOptions);
    await waitForNetwork(docker);
    await compareAll(stage, CONTAINERS, EVENTS_OF_ENGINES, t);
  };
  await DockerHost.with(t, stage.host, body, { hasBridge: true });
});

const waitForNetwork = (docker: DockerHost): Promise<true> =>
  waitFor('the network weave', 20_000, async () => {
    return (await docker.docker('network', 'inspect', 'weave')).code === 0;
  });
