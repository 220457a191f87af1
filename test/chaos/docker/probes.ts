/**
 * Sends and answers probes and DNS queries. This process opens the sockets itself, inside the
 * network namespace of a container or host, so a probe starts no process.
 */
import { createServer, isIPv6 } from 'node:net';
import { setTimeout as delay, setImmediate as nextTurn } from 'node:timers/promises';
import dns from 'dns-packet';
import { withNetns } from '../../../lib/sys/netns.ts';
import { connectFrom, openUdpSocket } from '../../support/traffic/netns-sockets.ts';
import { PORT } from './application.ts';

/** Shorter than a second, after which TCP would send the SYN again. */
const TIMEOUT_MS = 700;
/** The time after which common resolvers send a query again. */
const QUERY_TIMEOUT_MS = 5000;
/** Maximum number of concurrent queries of one container. */
const QUERY_LANES = 8;
const RESOLVER = '127.0.0.11';

/** A name that the upstream DNS server knows, and its address. */
export const PUBLIC_NAME = 'www.example.com';
const PUBLIC_ADDRESS = '203.0.113.80';
const NXDOMAIN = 3;

/** A network namespace that sends or receives probes. */
export interface Station {
  /** The name with which it answers. */
  readonly key: string;
  readonly netns: string;
}

interface Receipt {
  readonly receiver: string;
  /** The source address that the receiver saw. */
  readonly client: string;
}

export type RecordType = 'A' | 'AAAA' | 'PTR';

export interface DnsResult {
  /** The response code, such as `NXDOMAIN`, or `timeout`. */
  readonly status: string;
  readonly records: readonly string[];
}

const ignore = (): void => {};

/** Waits for probes. If this process was busy, it also reads the answers that have arrived. */
export async function waitForProbes(ms = TIMEOUT_MS): Promise<void> {
  await delay(ms);
  await nextTurn();
}

/** The receivers of each outstanding datagram, by its payload. */
const receipts = new Map<string, (receiver: string, client: string) => void>();
let datagramCount = 0;

/** Returns a unique payload, and reports each station that receives it until `forget` is called. */
export function trackDatagram(onReceived: (receiver: string, client: string) => void) {
  const payload = `${datagramCount++}`;
  receipts.set(payload, onReceived);
  return { payload: Buffer.from(payload), forget: () => void receipts.delete(payload) };
}

/** Answers probes in a namespace, and returns a function that stops doing so. */
export function listen({ key, netns }: Station): () => void {
  const servers = withNetns(netns, () => [
    createServer((socket) =>
      socket.on('error', ignore).resume().end(`${key} ${socket.remoteAddress}`),
    ).listen(PORT),
    openUdpSocket(PORT, 'udp6').on('message', (data, { address }) =>
      receipts.get(`${data}`)?.(key, address),
    ),
  ]);
  return () => {
    for (const server of servers) server.close();
  };
}

/** Runs a DNS server that knows only PUBLIC_NAME, and returns a function that stops it. */
export function serveUpstreamDns(netns: string): () => void {
  const socket = withNetns(netns, () => openUdpSocket(53));
  socket.on('message', (message, { port, address }) => {
    const { id, questions = [] } = dns.decode(message);
    const isKnown = questions[0]?.name === PUBLIC_NAME;
    const hasRecord = isKnown && questions[0]?.type === 'A';
    const response = dns.encode({
      id,
      questions,
      type: 'response',
      flags: dns.RECURSION_AVAILABLE | (isKnown ? 0 : NXDOMAIN),
      answers: hasRecord ? [{ type: 'A', name: PUBLIC_NAME, data: PUBLIC_ADDRESS }] : [],
    });
    socket.send(response, port, address, ignore);
  });
  return () => void socket.close();
}

export class Prober {
  #stops: (() => void)[] = [];
  /** The last query in each lane of each client. */
  readonly #lanes = new Map<string, Promise<unknown>[]>();

  /** Answers probes in exactly these namespaces. */
  serve(stations: readonly Station[]): void {
    for (const stop of this.#stops.splice(0)) stop();
    for (const station of stations) this.#stops.push(listen(station));
  }

  /** Returns the station that accepted a TCP connection or received a datagram, or null. */
  probe(from: Station, protocol: string, address: string, port: number): Promise<Receipt | null> {
    return new Promise((resolve) => {
      let close = ignore;
      const finish = (receiver: string | null = null, client = ''): void => {
        close();
        close = ignore;
        resolve(receiver === null ? null : { receiver, client: client.replace('::ffff:', '') });
      };
      void waitForProbes().then(() => finish(null));
      try {
        if (protocol === 'TCP') {
          const socket = connectFrom(from.netns, address, port);
          close = () => void socket.destroy();
          socket
            .on('data', (data) => finish(...`${data}`.split(' ')))
            .on('error', () => finish(null));
          return;
        }
        const socket = withNetns(from.netns, () =>
          openUdpSocket(0, isIPv6(address) ? 'udp6' : 'udp4'),
        );
        const { payload, forget } = trackDatagram(finish);
        close = () => {
          forget();
          socket.close();
        };
        socket.send(payload, port, address, (error) => error && finish(null));
      } catch {
        // The container has just stopped.
        finish(null);
      }
    });
  }

  /** Asks the name server in a container's resolv.conf. */
  lookUp({ key, netns }: Station, type: RecordType, name: string): Promise<DnsResult> {
    const lanes = this.#lanes.get(key) ?? [];
    const previous = lanes.length < QUERY_LANES ? undefined : lanes.shift();
    const result = Promise.resolve(previous).then(() => query(netns, type, name));
    this.#lanes.set(key, [...lanes, result.catch(ignore)]);
    return result;
  }
}

function query(netns: string, type: RecordType, name: string): Promise<DnsResult> {
  return new Promise((resolve) => {
    const socket = withNetns(netns, () => openUdpSocket(0));
    const finish = (result: DnsResult): void => {
      clearTimeout(timer);
      socket.close();
      resolve(result);
    };
    const timer = setTimeout(() => finish({ status: 'timeout', records: [] }), QUERY_TIMEOUT_MS);
    socket.once('message', (message) => {
      const { rcode, answers = [] } = dns.decode(message) as dns.DecodedPacket & { rcode: string };
      finish({ status: rcode, records: answers.map((each) => `${'data' in each && each.data}`) });
    });
    const questions = [{ type, name }];
    const request = dns.encode({ id: 1, type: 'query', flags: dns.RECURSION_DESIRED, questions });
    socket.send(request, 53, RESOLVER, ignore);
  });
}
