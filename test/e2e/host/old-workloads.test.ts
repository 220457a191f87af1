/**
 * Tests that existing workloads are kept up to date. After each host event, a long-running workload
 * of each kind must have the same network configuration as a newly attached one.
 *
 *   [h1: one of each kind] ──┐
 *   [h2: far]              ──┼── switch     h1 runs alone at first, and joins the others later
 *   [h3]                   ──┘
 *
 * To cover a new kind of workload or event, add an entry to KINDS or EVENTS.
 *
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import type { TestContext } from 'node:test';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { CniRuntime } from '../../support/lab/cni.ts';
import { DockerHost } from '../../support/lab/docker.ts';
import type { Host, RouterOptions } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const RANGE = '10.36.0.0/16';
/** Number of addresses already allocated in the network that h1 joins, which forces renumbering. */
const FIRST_ADDRESSES = 4;
const SETTLE_MS = 4_000;

interface Sample {
  /**
   * Returns the path of the workload's network namespace, which changes when a container restarts.
   */
  netns(): string | Promise<string>;
  /** The interface name, as a shell expression that is evaluated inside the workload. */
  readonly interfaceName: string;
  /** The name that identifies the workload in `weave` commands. */
  readonly name: string;
  /** Path of the workload's resolv.conf, which may not exist. */
  readonly resolvers: string;
  end(): Promise<unknown>;
}

class Fixture {
  readonly lab: Lab;
  readonly host: Host;
  readonly others: readonly [Host, Host];
  #count = 0;
  /** The host's Docker daemon, or null if it has none. */
  docker: DockerHost | null = null;
  options: Record<string, readonly string[]> = { range: ['--ipalloc-range', RANGE] };
  password: string | null = null;
  /** The long-running workload of each kind. */
  readonly old = new Map<string, Sample>();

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

  /** Restarts the router with the given options changed. */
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

  /** Starts a container, passing `options` to `docker run`. */
  async container(interfaceName: string, ...options: readonly string[]): Promise<Sample> {
    const docker = this.docker as DockerHost;
    const name = this.label();
    await docker.run(name, ...options);
    return {
      netns: async () => `/proc/${await docker.pidOf(name)}/ns/net`,
      // Docker manages the container's resolv.conf, so that file is not compared.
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

const KINDS: Readonly<Record<string, (fixture: Fixture) => Promise<Sample>>> = {
  'a network namespace': (fixture) => fixture.attach(),
  'with a name': (fixture) => {
    const hasDns = fixture.options['names']?.includes('--no-dns') !== true;
    return fixture.attach(...(hasDns ? ['--name', `named${fixture.label()}`] : []));
  },
  'with an address of its own': (fixture) => {
    return fixture.attach(`10.36.200.${fixture.label().slice(1)}/16`);
  },
  'without a gateway': (fixture) => fixture.attach('--no-gateway'),
  'a process': async ({ lab, host }) => {
    const sleep = ['unshare', '--net', 'sleep', '3000'];
    const program = lab.start(host.netns, sleep, { label: 'process' });
    const netns = `/proc/${program.pid}/ns/net`;
    await waitFor("the workload's network namespace", 5000, async () => {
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
  'a pod': async (fixture) => {
    const runtime = new CniRuntime(fixture.host);
    const pod = runtime.pod(fixture.label());
    await runtime.ok('ADD', pod);
    const end = (): Promise<unknown> => runtime.ok('DEL', pod);
    return { ...named(pod.netns), interfaceName: 'eth0', end };
  },
};

const CONTAINERS: typeof KINDS = {
  'a container': async (fixture) => {
    const container = await fixture.container('ethwe');
    await fixture.host.weaveOk('attach', container.name);
    return container;
  },
  // Docker increments the interface number each time it reconnects a container.
  'a container on a Docker network': (fixture) =>
    fixture.container('$(ip -o link | grep -o "ethwe[0-9]")', '--net=weave'),
};

const NO_IPV6 = 'workloads get no IPv6 addresses';
const OTHER_IPV6 = 'the IPv6 range changes';
const MOVED = 'the host gets another address';
const HIDDEN = 'the host is hidden';
const JOINED = 'the host joins a network';
/**
 * Events to skip for each kind of workload, because Kubernetes or Docker has already published its
 * addresses.
 */
const SKIPPED_EVENTS: Readonly<Record<string, readonly string[]>> = {
  'a pod': [NO_IPV6, OTHER_IPV6],
  'a container on a Docker network': [OTHER_IPV6],
};

const EVENTS: Readonly<Record<string, (fixture: Fixture) => Promise<unknown>>> = {
  'the router restarts': (fixture) => fixture.restart(),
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
  'the MTU is increased': (fixture) => fixture.restart({ mtu: ['--mtu', '1390'] }),
  'the bridge is deleted': async ({ lab, host }) => {
    lab.ip(host.netns, ['link del weave']);
    await waitFor('the bridge to be recreated', 20_000, async () => {
      return (await lab.exec(host.netns, ['ip', 'route', 'show', 'dev', 'weave'])).stdout !== '';
    });
  },
  'the workloads set their links down and up': async (fixture) => {
    for (const sample of fixture.old.values()) {
      const script = ['down', 'up'].map((state) => `ip link set ${sample.interfaceName} ${state}`);
      const inside = ['nsenter', `--net=${await sample.netns()}`, 'sh', '-c', script.join(' && ')];
      assert.equal((await fixture.lab.exec(fixture.host.netns, inside)).code, 0);
    }
    // Wait for the periodic check, because attaching a workload would trigger one.
    const { name } = fixture.old.get('a network namespace') as Sample;
    await waitFor('the default route', 20_000, async () => {
      return (await fixture.lab.exec(name, ['ip', 'route'])).stdout.includes('default');
    });
  },
  [HIDDEN]: ({ host }) => host.weaveOk('hide'),
  'the host is exposed again': ({ host }) => host.weaveOk('expose', '10.36.100.2/16'),
  'IPv6 forwarding is enabled': async ({ lab, host }) => {
    lab.sysctl(host.netns, 'net/ipv6/conf/all/forwarding', '1');
  },
  [NO_IPV6]: (fixture) => fixture.restart({ ipv6: ['--ipalloc-range6', ''] }),
  [OTHER_IPV6]: (fixture) => fixture.restart({ ipv6: ['--ipalloc-range6', 'fd11::/64'] }),
  'the default IPv6 range is restored': (fixture) => fixture.restart({ ipv6: [] }),
  'DNS is disabled': (fixture) => fixture.restart({ names: ['--no-dns'] }),
  'DNS is enabled with another domain': (fixture) => {
    return fixture.restart({ names: ['--dns-domain', 'other.test.'] });
  },
  'the DNS domain is restored': (fixture) => fixture.restart({ names: [] }),
  'a password is set': async (fixture) => {
    fixture.password = PASSWORD;
    await fixture.restart();
  },
  [JOINED]: async ({ host, others: [other] }) => {
    await host.weaveOk('connect', other.address);
    await host.waitEstablished(other);
  },
};

/**
 * Events for the container test. It includes only some of the host events, because containers start
 * slowly.
 */
const CONTAINER_EVENTS: typeof EVENTS = {
  'Docker restarts': async ({ docker }) => {
    await docker?.stop();
    await docker?.start();
  },
  'the containers restart': async ({ docker }) => {
    await docker?.ok('restart', '-t', '0', ...(await docker.ok('ps', '-q')).split('\n'));
  },
  ...Object.fromEntries(
    Object.entries(EVENTS).filter(([event]) => [MOVED, HIDDEN, OTHER_IPV6, JOINED].includes(event)),
  ),
};

/**
 * Returns the workload's network configuration as text, with its own addresses and name replaced by
 * placeholders.
 */
async function describeNetwork(fixture: Fixture, sample: Sample): Promise<string> {
  const { interfaceName, resolvers } = sample;
  const { lab, host } = fixture;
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
        // Strip the details of routes on other interfaces, whose addresses differ between
        // containers.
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
  fixture: Fixture,
  kinds: typeof KINDS,
  events: typeof EVENTS,
  t: TestContext,
): Promise<void> {
  const { old } = fixture;
  for (const [kind, attach] of Object.entries(kinds)) old.set(kind, await attach(fixture));
  const differences: string[] = [];
  for (const [event, trigger] of Object.entries(events)) {
    await trigger(fixture);
    const compare = async ([kind, attach]: [string, (typeof KINDS)[string]]): Promise<void> => {
      if (SKIPPED_EVENTS[kind]?.includes(event)) return;
      const fresh = await attach(fixture);
      let was = '';
      let is = '';
      const isSame = async (): Promise<boolean> => {
        was = await describeNetwork(fixture, old.get(kind) as Sample);
        is = await describeNetwork(fixture, fresh);
        return was === is;
      };
      await waitFor('the workload configurations to match', SETTLE_MS, isSame).catch(() => {
        differences.push(`${event}: ${kind}\n${was}\n--- but a new one:\n${is}`);
      });
      await fresh.end();
    };
    await Promise.all(Object.entries(kinds).map(compare));
    t.diagnostic(`${event}: ${differences.length} differences so far`);
  }
  assert.deepEqual(differences, []);
}

/** Starts a network on h2 and h3, which h1 joins later. */
async function prepare(lab: Lab): Promise<Fixture> {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [host, other, third] = hosts;
  lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
  host.givesGateway = true;
  const options = { password: PASSWORD, args: ['--ipalloc-range', RANGE] };
  await other.startRouter(options);
  for (let n = 0; n < FIRST_ADDRESSES; n++) await other.weaveOk('attach', lab.addNetns(`far${n}`));
  await third.startRouter({ ...options, peers: [other.address] });
  return new Fixture(lab, hosts);
}

e2e(
  'after a host is reconfigured, existing workloads have the same settings as newly attached ones',
  [],
  async (lab, t) => {
    const fixture = await prepare(lab);
    await fixture.host.startRouter(fixture.routerOptions);
    await compareAll(fixture, KINDS, EVENTS, t);
  },
);

e2e(
  'after Docker restarts or the host changes, existing containers have the same settings as new ones',
  [],
  async (lab, t) => {
    const fixture = await prepare(lab);
    const body = async (docker: DockerHost): Promise<void> => {
      fixture.docker = docker;
      fixture.password = PASSWORD;
      fixture.options['docker'] = docker.routerArgs;
      await fixture.host.startRouter(fixture.routerOptions);
      await waitForNetwork(docker);
      await compareAll(fixture, CONTAINERS, CONTAINER_EVENTS, t);
    };
    await DockerHost.with(t, fixture.host, body, { hasBridge: true });
  },
);

const waitForNetwork = (docker: DockerHost): Promise<true> =>
  waitFor('the Docker network weave', 20_000, async () => {
    return (await docker.docker('network', 'inspect', 'weave')).code === 0;
  });
