/**
 * A container's interface on a Docker network, which a test drives with the host's tools. That
 * gives the test everything that NET_ADMIN and NET_RAW would give the container.
 */
import assert from 'node:assert/strict';
import { inspect } from './compose-hosts.ts';
import type { WholeHost } from './whole-host.ts';

/** The UDP port of the datagrams that `countProbes` counts. */
export const PROBE_PORT = 9;

/** An interface in the output of `ip -json address`. */
interface Link {
  readonly ifname: string;
  readonly address: string;
  readonly addr_info: readonly { readonly local: string }[];
}

export class ContainerPort {
  readonly host: WholeHost;
  readonly container: string;
  readonly pid: string;
  readonly address: string;
  readonly device: string;
  readonly mac: string;

  private constructor(
    host: WholeHost,
    container: string,
    pid: string,
    address: string,
    link: Link,
  ) {
    this.host = host;
    this.container = container;
    this.pid = pid;
    this.address = address;
    this.device = link.ifname;
    this.mac = link.address;
  }

  static async find(host: WholeHost, container: string, network: string): Promise<ContainerPort> {
    const field = `.State.Pid}} {{(index .NetworkSettings.Networks "${network}").IPAddress`;
    const [pid = '', address = ''] = (await inspect(host, container, field)).split(' ');
    const links = JSON.parse(await host.ok(`nsenter -t ${pid} -n ip -json address`)) as Link[];
    const link = links.find(({ addr_info }) => addr_info.some(({ local }) => local === address));
    assert.ok(link, `${container} has no interface with the address ${address}`);
    return new ContainerPort(host, container, pid, address, link);
  }

  /** Runs a bash script in the container's network namespace. Throws if any command fails. */
  ok(script: string): Promise<string> {
    return this.host.ok(`nsenter -t ${this.pid} -n bash -e <<'END'\n${script}\nEND`);
  }

  /** Starts counting the probes that arrive on the interface, whatever their addresses are. */
  async countProbes(): Promise<void> {
    await this.ok(`nft 'table netdev probes { chain ${this.device} {
      type filter hook ingress device ${this.device} priority -500; udp dport ${PROBE_PORT} counter
    }; }'`);
  }

  async probesReceived(): Promise<number> {
    const chain = await this.ok(`nft list chain netdev probes ${this.device}`);
    return Number(/packets (\d+)/.exec(chain)?.[1]);
  }

  /** Sends traffic for `address` directly to the target's MAC address, without ARP. */
  async aimAt(target: ContainerPort, address = target.address): Promise<void> {
    await this.ok(`ip route replace ${address} dev ${this.device}
      ip neighbour replace ${address} lladdr ${target.mac} dev ${this.device}`);
  }

  /** Sends a few probes. Ignores errors, such as a missing route. */
  async probe(address: string): Promise<void> {
    await this.ok(`for i in 1 2 3; do echo >/dev/udp/${address}/${PROBE_PORT} || true; done`);
  }
}
