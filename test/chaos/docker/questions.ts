/** Lists the connections and lookups that are tried both with bridges and on Weave Net. */
import {
  ALIASES,
  type Application,
  type HostName,
  LINK_ALIASES,
  PORT,
  type Replica,
  replicasOf,
  type Service,
  WEAVE,
} from './application.ts';
import { type DnsResult, PUBLIC_NAME, type RecordType, type Station } from './probes.ts';
import { type Container, listInterfaces, netnsOf, type Site } from './site.ts';
import { NEW_NAMES } from './steps.ts';
import { OUTSIDE_ADDRESS, toIpv6 } from './testbed.ts';

/** Something that can be asked on either side. The answers contain no address or ID. */
export interface Question {
  readonly kind: 'connection' | 'attack' | 'lookup' | 'reverse-lookup' | 'interface' | 'client';
  readonly subject: string;
  /** Whether Weave Net may also answer NOTHING, because no user relies on this path. */
  readonly isOptional?: boolean;
  ask(site: Site): Promise<string>;
}

/** The answer if a probe reached no station. */
export const NOTHING = 'nothing';

export interface Situation {
  readonly application: Application;
  /** The engine that runs the application on bridges. */
  readonly reference: Site;
  readonly weave: Site;
  readonly outside: Station;
}

/** Lists the containers on Weave Net that also run with bridges. */
export const listRunning = ({ reference, weave }: Situation): Container[] =>
  [...weave.containers.values()].filter(({ key }) => reference.containers.has(key));

/** Returns the container that corresponds to another one on a given side. */
export const on = (site: Site, { key }: Station): Container =>
  site.containers.get(key) as Container;

const unique = <T>(values: readonly T[]): T[] => [...new Set(values)];

export function listConnections(situation: Situation): Question[] {
  const { weave, outside } = situation;
  const containers = listRunning(situation);
  const questions: Question[] = [];
  const stationOn = (site: Site, from: Station | HostName): Station => {
    if (typeof from === 'string') return { key: from, netns: netnsOf(site.machineOf(from)) };
    return from === outside ? outside : on(site, from);
  };
  const add = (
    from: Station | HostName,
    target: string,
    addressesOn: (site: Site) => readonly string[],
    { port = PORT, isOptional = false } = {},
  ): void => {
    for (const protocol of ['TCP', 'UDP']) {
      const ask = async (site: Site): Promise<string> => {
        const source = stationOn(site, from);
        const receipts = await Promise.all(
          addressesOn(site).map((address) => site.prober.probe(source, protocol, address, port)),
        );
        return unique(receipts.flatMap((each) => each?.receiver ?? [])).join(', ') || NOTHING;
      };
      const subject = `${stationOn(weave, from).key} to ${target} over ${protocol}`;
      questions.push({ kind: 'connection', subject, isOptional, ask });
    }
  };
  for (const to of containers) {
    const { host, service } = to.replica;
    for (const network of to.addresses.keys()) {
      add(host, `${to.key} on ${network}`, (site) => [on(site, to).addresses.get(network) ?? '']);
    }
    for (const from of containers.filter((other) => other !== to)) {
      for (const network of to.addresses.keys()) {
        add(from, `${to.key} on ${network}`, (site) => [on(site, to).addresses.get(network) ?? '']);
      }
      // Each host has its own docker_gwbridge, and they all use the same addresses.
      if (from.replica.host !== host) continue;
      const listed = [...to.addresses.values()];
      const anyAddress = (site: Site): string[] =>
        on(site, to)
          .interfaces.map(({ address }) => address)
          .filter((address) => site !== weave || !listed.includes(address));
      add(from, `${to.key} on docker_gwbridge`, anyAddress, { isOptional: true });
    }
    const port = service.publishedPort;
    if (port === undefined) continue;
    for (const from of [...containers, outside, host]) {
      add(from, `the published port of ${to.key}`, (site) => [site.machineOf(host).address], {
        port,
      });
    }
  }
  for (const from of containers) {
    add(from, 'the outside', () => [OUTSIDE_ADDRESS]);
    // Old engines give an internal bridge network a default route. Ours never has one.
    const isConfined = situation.application.networks.every(
      ({ name, isInternal }) => isInternal || !from.addresses.has(name),
    );
    add(from, 'its host', (site) => [site.machineOf(from.replica.host).address], {
      isOptional: isConfined && from.addresses.size > 0,
    });
    const bridges = (site: Site): string[] =>
      situation.application.hosts
        .flatMap((host) => listInterfaces(netnsOf(site.machineOf(host))))
        .filter(({ device }) => device === WEAVE)
        .map(({ address }) => address);
    add(from, `a host on ${WEAVE}`, bridges, { isOptional: !from.addresses.has(WEAVE) });
  }
  return questions;
}

/** Asks what `eth0` is. With several networks, Docker itself may choose any of them. */
export const listInterfaceNames = (situation: Situation): Question[] =>
  listRunning(situation)
    // A deliberate difference: `weave` is `ethwe0`, which may leave `eth0` to the gateway bridge.
    .filter(({ key, addresses }) => !addresses.has(WEAVE) && !situation.weave.disconnected.has(key))
    .map((container) => ({
      kind: 'interface',
      subject: `eth0 of ${container.key}`,
      async ask(site) {
        const { interfaces, addresses } = on(site, container);
        const address = interfaces.find(({ device }) => device === 'eth0')?.address ?? NOTHING;
        return [...addresses.values()].includes(address) ? 'one of its networks' : address;
      },
    }));

/** Asks which address a container sees when the outside uses its published port. */
export const listClientAddresses = (situation: Situation): Question[] =>
  listRunning(situation).flatMap(({ key, replica: { host, service } }) => {
    const port = service.publishedPort;
    if (port === undefined) return [];
    return ['TCP', 'UDP'].flatMap((protocol) =>
      [(address: string) => address, toIpv6].map(
        (inFamily): Question => ({
          kind: 'client',
          subject: `${inFamily(OUTSIDE_ADDRESS)} as ${key} sees it over ${protocol}`,
          async ask(site) {
            const machine = site.machineOf(host);
            const receipt = await site.prober.probe(
              situation.outside,
              protocol,
              inFamily(machine.address),
              port,
            );
            const isHost = listInterfaces(netnsOf(machine)).some(
              ({ address }) => address === receipt?.client,
            );
            return isHost ? 'an address of its host' : (receipt?.client ?? NOTHING);
          },
        }),
      ),
    );
  });

/** A name to look up. Generated names and IDs differ between the sides. */
interface Name {
  readonly label: string;
  /** Returns the names whose addresses together are the answer. */
  on(site: Site): readonly string[];
}

const literal = (name: string): Name => ({ label: name, on: () => [name] });

/**
 * Compose numbers the replicas on each host from 1, so one name on Weave Net can correspond to
 * several on a single engine.
 */
function listGeneratedNames({ weave }: Situation, service: Service): Name[] {
  const prefix = `${service.project}-${service.name}-`;
  const replicas = replicasOf(service);
  return unique(replicas.map(({ numberOnHost }) => numberOnHost)).map((wanted) => ({
    label: `${prefix}${wanted}`,
    on: (site) =>
      site === weave
        ? [`${prefix}${wanted}`]
        : replicas
            .filter(({ numberOnHost }) => numberOnHost === wanted)
            .map(({ number }) => `${prefix}${number}`),
  }));
}

const shortId = ({ key }: Replica): Name => ({
  label: `the ID of ${key}`,
  on: (site) => [site.idOf(key)?.slice(0, 12) ?? 'missing'],
});

/** Lists every name of the application, both alone and as NAME.NETWORK. */
function listNames(situation: Situation): Name[] {
  const { application, weave } = situation;
  const names = [...ALIASES, ...LINK_ALIASES, ...NEW_NAMES, PUBLIC_NAME].map(literal);
  for (const service of application.services) {
    const { name, containerName, hostname } = service;
    const containers = replicasOf(service).flatMap(({ key }) => weave.containers.get(key) ?? []);
    const aliases = Object.values(service.networks).flat();
    const own = [
      ...[name, containerName ?? [], hostname ?? [], aliases].flat().map(literal),
      ...listGeneratedNames(situation, service),
    ];
    const networks = unique([
      ...Object.keys(service.networks),
      ...containers.flatMap(({ addresses }) => [...addresses.keys()]),
    ]);
    names.push(
      ...own,
      // Docker ignores the case of every name except a link's alias, and Weave Net that of all.
      ...(LINK_ALIASES.includes(name) ? [] : [literal(name.toUpperCase())]),
      literal(`${name}.${service.project}`),
      ...replicasOf(service).map(shortId),
      ...networks.flatMap((network) =>
        own.map((each) => ({
          label: `${each.label}.${network}`,
          on: (site: Site) => each.on(site).map((prefix) => `${prefix}.${network}`),
        })),
      ),
    );
  }
  return [...new Map(names.map((name) => [name.label, name])).values()];
}

export function listLookups(situation: Situation): Question[] {
  const { application, reference } = situation;
  const containers = listRunning(situation);
  const names = listNames(situation);
  const services = unique(application.services.map(({ name }) => name)).map(literal);
  return containers.flatMap((client) => {
    const forward = (type: RecordType, name: Name): Question => ({
      kind: 'lookup',
      subject: `${client.key} asks for ${type} of ${name.label}`,
      async ask(site) {
        const lookups = name
          .on(site)
          .map((each) => site.prober.lookUp(on(site, client), type, each));
        return describeAddresses(
          site,
          await Promise.all(lookups),
          site === reference ? client : null,
        );
      },
    });
    const reverse = (target: Container, network: string): Question => ({
      kind: 'reverse-lookup',
      subject: `${client.key} asks for the name of ${target.key} on ${network}`,
      async ask(site) {
        const { addresses, name } = on(site, target);
        const reversed = addresses.get(network)?.split('.').reverse().join('.');
        const query = site.prober.lookUp(on(site, client), 'PTR', `${reversed}.in-addr.arpa`);
        const { status, records } = await query;
        // A deliberate difference: reverse lookups on `weave` give names in weave.local.
        const isExpected = (record: string): boolean =>
          record === `${name}.${network}` || (network === WEAVE && /\.weave\.local$/.test(record));
        const described = records.map((record) => (isExpected(record) ? 'NAME.NETWORK' : record));
        return unique(described).join(', ') || status;
      },
    });
    return [
      ...names.map((name) => forward('A', name)),
      // A deliberate difference: containers on `weave` also have IPv6 addresses.
      ...(client.addresses.has(WEAVE) ? [] : services.map((name) => forward('AAAA', name))),
      ...containers.flatMap((target) =>
        [...target.addresses.keys()].map((network) => reverse(target, network)),
      ),
    ];
  });
}

/**
 * Names the container and network of each address in the results, or else the response code.
 * @param client If given, a deliberate difference is applied: Weave Net leaves out unhealthy
 * containers while a healthy one has the name, unless the client is one of them.
 */
function describeAddresses(
  site: Site,
  results: readonly DnsResult[],
  client: Station | null,
): string {
  const owners = results
    .flatMap(({ records }) => records)
    .map((record) => {
      for (const { key, addresses, isUnhealthy } of site.containers.values()) {
        const [network] = [...addresses].find(([, address]) => address === record) ?? [];
        if (network !== undefined) return { key, text: `${key} on ${network}`, isUnhealthy };
      }
      return { key: '', text: record, isUnhealthy: false };
    });
  const healthy = owners.filter(({ isUnhealthy }) => !isUnhealthy);
  const isFiltered =
    client !== null && !owners.some(({ key, isUnhealthy }) => isUnhealthy && key === client.key);
  const answer = (isFiltered && healthy.length > 0 ? healthy : owners).map(({ text }) => text);
  return (answer.length > 0 ? answer.sort() : unique(results.map(({ status }) => status))).join(
    ', ',
  );
}
