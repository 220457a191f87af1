/**
 * Hosts that run Tailscale, wg-quick, ufw, dnsmasq, a Compose project and a floating address
 * (neighbours.sh), and can tell whether those still work.
 *
 *   host1, the server ──┬── host2, the provider: the other end of both VPNs
 *                    backbone ── NAT gateway ── host3, the home
 *
 * The backbone sends the probes from the server's LAN, and the gateway those from the home's.
 */
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { assertDeclared } from '../../runner/declarations.ts';
import { runOk } from '../shell.ts';
import { waitFor } from '../wait.ts';
import { installCompose, requireCompose } from './compose-hosts.ts';
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';
import {
  formatProbe,
  listNeighbourProbes,
  NEIGHBOURS,
  NEIGHBOURS_SCRIPT,
  type Neighbour,
  type NeighbourHost,
  type NeighbourProbe,
  PROVIDER_NUMBER,
} from './neighbours.ts';
import { Internet } from './sites.ts';
import { buildTailscale } from './tailscale.ts';
import { WholeHost } from './whole-host.ts';

/** The time that a VPN may need to find its path after it starts. */
const START_MS = 15_000;

/** Prints the host's network settings. It omits priorities, which the kernel may choose. */
const SHOW_HOST = `{ ip -4 rule; ip -6 rule; } | cut -f2; ip -4 route show table all; ip -4 -brief address
  nft --stateless list ruleset 2>/dev/null; cat /etc/hosts /etc/resolv.conf
  sysctl -a -r '^net\\.(bridge|core|ipv[46])\\.' 2>/dev/null | grep -v -e '\\.veth' -e stable_secret`;

type Shell = (script: string) => Promise<string>;

export class CrowdedHost {
  readonly machine: WholeHost;
  readonly address: string;
  readonly #place: NeighbourHost;
  readonly neighbours: readonly Neighbour[];
  readonly #openPorts: string;
  readonly #shells: Readonly<Record<NeighbourProbe['from'], Shell>>;
  /** The settings of each running neighbour, as they were when it had started. */
  readonly #recorded = new Map<Neighbour, string>();

  /** @param openPorts The ports that ufw admits besides those of the neighbours. */
  constructor(
    machine: WholeHost,
    place: NeighbourHost,
    neighbours: readonly Neighbour[],
    openPorts: string,
    others: { readonly lan: Shell; readonly provider: Shell },
  ) {
    this.machine = machine;
    this.address = place.address;
    this.#place = place;
    this.neighbours = neighbours;
    this.#openPorts = openPorts;
    this.#shells = { ...others, host: (script) => machine.ok(script) };
  }

  /** Starts neighbours, waits until they work, and records their settings. */
  async start(neighbours = this.neighbours): Promise<void> {
    for (const name of neighbours)
      await this.#call(`start_${name} ${name === 'ufw' ? this.#openPorts : ''}`);
    await waitFor(`the neighbours of host${this.#place.number}`, START_MS, async () => {
      await this.#probeAll(neighbours);
      return true;
    });
    for (const name of neighbours) this.#recorded.set(name, await this.#call(`show_${name}`));
  }

  /** Stops neighbours and starts them again, so that they come after the router. */
  async restart(neighbours: readonly Neighbour[]): Promise<void> {
    for (const name of neighbours.toReversed()) await this.#call(`stop_${name}`);
    await this.start(neighbours);
  }

  /** Asserts that each running neighbour has its recorded settings, and that its traffic passes. */
  async assertUnharmed(): Promise<void> {
    const comparisons = [...this.#recorded].map(async ([name, settings]) =>
      assert.equal(await this.#call(`show_${name}`), settings),
    );
    await Promise.all([...comparisons, this.#probeAll([...this.#recorded.keys()])]);
  }

  /** Sends a probe once, and asserts its result. */
  async probe({ from, call, expected }: NeighbourProbe): Promise<void> {
    const answer = (await this.#shells[from](formatProbe(call))).trim();
    const where = `host${this.#place.number}: '${call}' from the ${from}`;
    assert.match(answer, expected, `${where} prints '${answer}' instead of ${expected}`);
  }

  /** Returns the lines of the host's network settings, including those of other programs. */
  async listSettings(): Promise<string[]> {
    return (await this.machine.ok(SHOW_HOST)).split('\n');
  }

  async #probeAll(neighbours: readonly Neighbour[]): Promise<void> {
    const probes = neighbours.flatMap((name) => listNeighbourProbes(name, this.#place));
    await Promise.all(probes.map((probe) => this.probe(probe)));
  }

  #call(call: string): Promise<string> {
    return this.machine.ok(`${NEIGHBOURS_SCRIPT} ${call}`);
  }
}

export interface Crowd {
  /** A public host. It has no wg-quick, whose default route would take its clients' replies. */
  readonly server: CrowdedHost;
  /** A host behind NAT, with every neighbour. */
  readonly home: CrowdedHost;
}

/** A port on which the home serves, and which its ufw admits. */
export const HOME_PORT = 8096;
/** An address of the server's `lan` machine that is outside the server's subnet. */
export const CLIENT_ADDRESS = '203.0.113.7';

/**
 * Boots a server and a home with Docker, and starts no neighbour yet. Skips the test and returns
 * null if a tool is missing. The test must require `NEIGHBOUR_PROGRAMS`.
 */
export async function bootCrowd(lab: Lab, t: TestContext): Promise<Crowd | null> {
  assertDeclared('tailscale');
  const compose = requireCompose(t);
  if (compose === null) return null;
  const tailscale = buildTailscale();
  if (tailscale === null) {
    t.skip('needs Go, to build Tailscale');
    return null;
  }
  const internet = new Internet(lab);
  const [server, provider] = [internet.addPublicHost(), internet.addPublicHost()];
  const site = internet.addSite('lenient');
  lab.ip(server.netns, [`route add default via ${internet.address}`]);
  lab.ip(internet.netns, [`address add ${CLIENT_ADDRESS}/32 dev lo`]);

  const boot = async (host: Host, number: number, floatingAddress: string) => {
    const machine = await WholeHost.boot(host, {});
    await machine.ok(`set -e; echo nameserver ${host.address} >/etc/resolv.conf
      ${NEIGHBOURS_SCRIPT} configure ${number} ${provider.address} ${floatingAddress} ${tailscale}`);
    return machine;
  };
  const inNetns =
    (netns: string): Shell =>
    (script) =>
      runOk(['ip', 'netns', 'exec', netns, 'sh', '-c', script]);
  const outside = await boot(provider, PROVIDER_NUMBER, 'none');
  const crowd = async (
    host: Host,
    number: number,
    lan: string,
    neighbours: readonly Neighbour[],
    openPorts: string,
  ) => {
    const floatingAddress = host.address.replace(/\d+$/, '150');
    const machine = await boot(host, number, floatingAddress);
    await machine.ok(`${NEIGHBOURS_SCRIPT} serve 7000`);
    await machine.startDocker();
    await machine.importBusyboxImages();
    await installCompose(machine, compose, []);
    const place = { number, address: host.address, floatingAddress };
    const others = { lan: inNetns(lan), provider: (script: string) => outside.ok(script) };
    return new CrowdedHost(machine, place, neighbours, openPorts, others);
  };
  const withoutVpn = NEIGHBOURS.filter((name) => name !== 'wg_quick');
  const [crowdedServer, home] = await Promise.all([
    crowd(server, 1, internet.netns, withoutVpn, '6783 8080'),
    crowd(site.host, 3, site.router, NEIGHBOURS, `${HOME_PORT}`),
    outside.ok(`${NEIGHBOURS_SCRIPT} start_provider 3`),
  ]);
  await home.machine.ok(`${NEIGHBOURS_SCRIPT} serve ${HOME_PORT}`);
  return { server: crowdedServer, home };
}
