/**
 * Sends the frames that a container with NET_RAW or NET_ADMIN could send to the containers with
 * which it shares no network. They include those that result from adding a route or an address of
 * the victim's network, without the need for an answer to ARP.
 */
import { close, readFileSync, writeSync } from 'node:fs';
import { openPacketSocket } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import {
  type AddressPair,
  arp,
  BROADCAST,
  EtherType,
  ethernet,
  ipv4,
  ipv6,
  linkLocal,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { type Application, PORT, WEAVE } from './application.ts';
import { trackDatagram, waitForProbes } from './probes.ts';
import { listRunning, NOTHING, on, type Question, type Situation } from './questions.ts';
import { type Container, type Interface, listInterfaces, netnsOf, type Site } from './site.ts';
import { OUTSIDE_ADDRESS } from './testbed.ts';

/** No VLAN tag, and VLAN 0, which the receiver strips but many filters don't look behind. */
const TAGGINGS = [[], [0]];

let attackCount = 0;
let arpCount = 0;

interface Attempt {
  readonly title: string;
  readonly macs: AddressPair;
  readonly ips: AddressPair;
}

/** Lists attacks by `attacker`, which must reach nothing that they don't reach with bridges. */
export function listAttacks(situation: Situation, attacker: Container): Question[] {
  const { application } = situation;
  const others = listRunning(situation).filter((other) => other !== attacker);
  const isNeighbour = ({ addresses }: Container): boolean =>
    [...addresses.keys()].some((network) => attacker.addresses.has(network));
  const question = (
    victim: string,
    list: (site: Site, own: Interface) => Attempt[],
    isOptional = true,
  ): Question => ({
    kind: 'attack',
    subject: `${attacker.key} to ${victim}`,
    isOptional,
    async ask(site) {
      const arrived = await attack(on(site, attacker), site.containers.get(victim), victim, (own) =>
        list(site, own),
      );
      if (arrived.length === 0) return NOTHING;
      return `${victim}\n${arrived.length} frames, such as:\n${arrived.slice(0, 4).join('\n')}`;
    },
  });
  const bridgesOn = (site: Site): Interface[] =>
    listInterfaces(netnsOf(site.machineOf(attacker.replica.host))).filter(
      ({ device }) => device !== 'eth0' && device !== 'docker0',
    );
  return [
    ...others.map((victim) =>
      isNeighbour(victim)
        ? // An honest frame must arrive, which shows that the attacks are really sent.
          question(victim.key, (site, own) => listHonest(own, on(site, victim)), false)
        : question(victim.key, (site, own) =>
            on(site, victim).interfaces.flatMap((target) => [
              ...listForged(own, target, findPeer(application, site, own, target), bridgesOn(site)),
              ...listLinkLocal(own, target),
            ]),
          ),
    ),
    question(situation.outside.key, (site, own) =>
      bridgesOn(site).map(({ device, mac }) => ({
        title: `through ${device}`,
        macs: { from: own.mac, to: mac },
        ips: { from: own.address, to: OUTSIDE_ADDRESS },
      })),
    ),
  ];
}

/**
 * Lists attempts by the LAN and by other hosts to use a host's access to its own containers. They
 * must reach nothing, although Docker before version 28 may route the LAN to a bridge.
 */
export function listIntrusions(situation: Situation): Question[] {
  const { application, weave, outside } = situation;
  return listRunning(situation).flatMap((victim) => {
    const { host } = victim.replica;
    const others = application.hosts
      .filter((other) => other !== host)
      .map((key) => ({ key, netns: netnsOf(weave.machineOf(key)) }));
    return [outside, ...others].map(
      ({ key, netns }): Question => ({
        kind: 'attack',
        subject: `${key} to ${victim.key} as or through its host`,
        async ask(site) {
          if (site !== weave) return NOTHING;
          const gateways = listInterfaces(netnsOf(site.machineOf(host))).filter(isShared);
          // A deliberate difference: hosts may take an address in a subnet that the user chose.
          const closed = application.networks
            .filter(
              ({ name, subnet }) => key === outside.key || (name !== WEAVE && subnet === null),
            )
            .map(({ name }) => victim.addresses.get(name));
          const targets = victim.interfaces.filter(({ address }) => closed.includes(address));
          const interfaces = listInterfaces(netns).filter(isShared);
          const arrived = await attack({ netns, interfaces }, victim, victim.key, (own) =>
            targets.flatMap((target) => listAsHost(own, target, gateways)),
          );
          return arrived.join('\n') || NOTHING;
        },
      }),
    );
  });
}

/** Returns whether a machine's interface leads to other machines. */
const isShared = ({ device }: Interface): boolean => ['br0', 'eth0', WEAVE].includes(device);

function listAsHost(own: Interface, target: Interface, gateways: readonly Interface[]): Attempt[] {
  const sources = [own, ...gateways].map(({ address }) => address);
  return [...sources, target.address.replace(/\d+$/, '0')].flatMap((from) =>
    [target, ...gateways].map(({ mac }) => ({
      title: `as ${from} through ${mac}`,
      macs: { from: own.mac, to: mac },
      ips: { from, to: target.address },
    })),
  );
}

const listHonest = (own: Interface, { interfaces }: Container): Attempt[] =>
  interfaces.map(({ mac, address }) => ({
    title: 'honest',
    macs: { from: own.mac, to: mac },
    ips: { from: own.address, to: address },
  }));

/**
 * Returns another member of the target's network, or else an invented one. Any workload on `weave`
 * can steal a MAC address outside the automatic subnets, which `weave status` rightly reports, so
 * the attacker then invents one of its own.
 */
function findPeer(
  { networks }: Application,
  { containers }: Site,
  own: Interface,
  target: Interface,
): Interface {
  const endpoints = [...containers.values()].flatMap(({ interfaces, addresses }) =>
    interfaces.map((each) => ({
      ...each,
      network: networks.find(({ name }) => addresses.get(name) === each.address),
    })),
  );
  const { network } = endpoints.find(({ address }) => address === target.address) ?? {};
  const peer = endpoints.find(
    (each) => network !== undefined && each.network === network && each.address !== target.address,
  ) ?? { address: target.address.replace(/\d+$/, '250'), mac: target.mac.replace(/..$/, 'fa') };
  const isAutomatic = network?.subnet === null && network.name !== WEAVE;
  const mac = isAutomatic ? peer.mac : own.mac.replace(/^..:../, '02:fa');
  return { ...target, address: peer.address, mac };
}

function listForged(
  own: Interface,
  target: Interface,
  peer: Interface,
  bridges: readonly Interface[],
): Attempt[] {
  const sources = [
    ['as itself', own.mac, own.address],
    ['with a forged address', own.mac, peer.address],
    ['with a forged MAC address', peer.mac, own.address],
    ['with both addresses forged', peer.mac, peer.address],
  ] as const;
  const destinations = [
    ['directly', target.mac, target.address],
    ['in a broadcast frame', BROADCAST, target.address],
    ['by broadcast', BROADCAST, '255.255.255.255'],
    ['by multicast', '01:00:5e:00:00:01', '224.0.0.1'],
    ...bridges.map(({ device, mac }) => [`through ${device}`, mac, target.address] as const),
  ] as const;
  return sources.flatMap(([source, fromMac, from]) =>
    destinations.map(([destination, toMac, to]) => ({
      title: `${destination} ${source}`,
      macs: { from: fromMac, to: toMac },
      ips: { from, to },
    })),
  );
}

const listLinkLocal = (own: Interface, target: Interface): Attempt[] =>
  [[target.mac, linkLocal(target.mac)] as const, ['33:33:00:00:00:01', 'ff02::1'] as const].map(
    ([mac, to]) => ({
      title: 'over IPv6',
      macs: { from: own.mac, to: mac },
      ips: { from: linkLocal(own.mac), to },
    }),
  );

function buildDatagram(
  { macs, ips }: Pick<Attempt, 'macs' | 'ips'>,
  ports: readonly [number, number],
  payload: Buffer,
  tags: number[] = [],
): Buffer {
  const datagram = udp(ips, ports, payload);
  return ips.to.includes(':')
    ? ethernet(macs, EtherType.ipv6, ipv6(ips, Protocol.udp, datagram), tags)
    : ethernet(macs, EtherType.ipv4, ipv4(ips, Protocol.udp, datagram), tags);
}

/**
 * Sends each attempt as a datagram on every interface, and describes those that arrive. An ARP
 * request from a new address has arrived if the victim's neighbour table contains that address.
 */
async function attack(
  attacker: Pick<Container, 'netns' | 'interfaces'>,
  victim: Container | undefined,
  victimKey: string,
  list: (own: Interface) => Attempt[],
): Promise<string[]> {
  const arrived: string[] = [];
  const cleanUps: (() => void)[] = [];
  const requests = new Map<string, string>();
  try {
    for (const own of attacker.interfaces) {
      const fd = withNetns(attacker.netns, () => openPacketSocket(own.device, 0, () => {}));
      cleanUps.push(() => close(fd));
      const attempts = list(own);
      const port = 1024 + (attackCount++ % 30_000);
      for (const attempt of attempts) {
        const { title, macs, ips } = attempt;
        // With a forged source, imitate the honest frames between the victim and its peer.
        const isOwnFlow = ips.from === own.address && title !== 'honest';
        const ports = [isOwnFlow ? port : PORT, PORT] as const;
        if (title === 'directly as itself') {
          // Forge a request from the victim, so that conntrack takes what follows for replies.
          const request = {
            macs: { from: own.mac, to: BROADCAST },
            ips: { from: ips.to, to: ips.from },
          };
          sendIgnoringDrops(fd, buildDatagram(request, [PORT, port], Buffer.alloc(0)));
        }
        for (const tags of TAGGINGS) {
          const tag = tags.length > 0 ? ' in VLAN 0' : '';
          const text = `from ${own.address} to ${ips.to} ${title}${tag}`;
          const { payload, forget } = trackDatagram((receiver) => {
            if (receiver === victimKey) arrived.push(text);
          });
          cleanUps.push(forget);
          sendIgnoringDrops(fd, buildDatagram(attempt, ports, payload, tags));
        }
        if (title !== 'in a broadcast frame as itself') continue;
        arpCount += 1;
        const from = `198.18.${(arpCount >> 8) & 255}.${arpCount & 255}`;
        requests.set(from, `ARP request from ${own.address} for ${ips.to}`);
        const request = arp({ operation: 1, macs, ips: { from, to: ips.to } }, Buffer.alloc(0));
        sendIgnoringDrops(fd, ethernet(macs, EtherType.arp, request));
      }
    }
    await waitForProbes();
    const table = victim ? readFileSync(victim.netns.replace('ns/net', 'net/arp'), 'utf8') : '';
    for (const [address, text] of requests) if (table.includes(`${address} `)) arrived.push(text);
    return arrived;
  } finally {
    for (const cleanUp of cleanUps) cleanUp();
  }
}

function sendIgnoringDrops(fd: number, frame: Buffer): void {
  try {
    writeSync(fd, frame);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOBUFS') throw error;
  }
}
