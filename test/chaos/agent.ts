/**
 * Runs on every machine of the chaos test, where it sends and answers probes. It reads one JSON
 * request per line from stdin, and writes one JSON response per line to stdout. On a host, it also
 * runs the `weave` commands of the checks.
 *
 *    node agent.ts ID [LISTEN_ADDRESS]
 */
import { execFile, execFileSync } from 'node:child_process';
import { createSocket, type Socket } from 'node:dgram';
import { Resolver } from 'node:dns/promises';
import { readFileSync } from 'node:fs';
import { flushCompileCache } from 'node:module';
import { connect, createServer, isIPv6 } from 'node:net';
import { createInterface } from 'node:readline';

const TCP_PORT = 80;
const UDP_PORT = 81;
/** Larger than any MTU of the test, so that TCP sends full segments and UDP sends fragments. */
const PAYLOAD_BYTES = 4000;
const UDP_RETRY_MS = 300;
const BEACON_INTERVAL_MS = 100;
const BEACON_PREFIX = 'beacon ';

export interface Probe {
  readonly protocol: 'tcp' | 'udp';
  readonly address: string;
  /** The destination port, if it is not the one on which the agents listen. */
  readonly port?: number;
  readonly localAddress?: string | undefined;
  readonly timeoutMs: number;
}

/** The machine that answered a probe, and the source address that it saw. */
export interface Echo {
  readonly id: string;
  readonly source: string;
}

/** A datagram that is sent continuously, and must never reach the machine with the ID `to`. */
export interface Beacon {
  readonly label: string;
  readonly to: string;
  readonly address: string;
  /** The destination port, if it is not the one on which the agents listen. */
  readonly port?: number;
  readonly localAddress?: string | undefined;
}

const [id = '', listenAddress] = process.argv.slice(2);
const plainAddress = (address = ''): string => address.replace('::ffff:', '');
const encodeEcho = (source?: string): string =>
  JSON.stringify({ id, source: plainAddress(source) }).padEnd(PAYLOAD_BYTES);
const ignore = (): void => {};

const receivedBeacons = new Map<string, string>();
let beacons: { beacon: Beacon; socket: Socket }[] = [];

function serve(): void {
  createServer((socket) => {
    let bytes = 0;
    socket.on('error', ignore).setTimeout(10_000, () => socket.destroy());
    socket.on('data', (data) => {
      bytes += data.length;
      if (bytes === PAYLOAD_BYTES) socket.end(encodeEcho(socket.remoteAddress));
    });
  }).listen(TCP_PORT, listenAddress);
  const socket = createSocket('udp4').on('error', ignore);
  socket.bind(UDP_PORT, listenAddress).on('message', (data, { address, port }) => {
    const text = data.toString();
    if (!text.startsWith(BEACON_PREFIX))
      return socket.send(encodeEcho(address), port, address, ignore);
    const { label, to } = JSON.parse(text.slice(BEACON_PREFIX.length)) as Beacon;
    if (to === id) receivedBeacons.set(label, address);
  });
}

function openUdpSocket(localAddress?: string): Socket {
  const socket = createSocket('udp4').on('error', ignore);
  return localAddress === undefined ? socket.bind() : socket.bind(0, localAddress);
}

function sendProbe({
  protocol,
  address,
  port,
  localAddress,
  timeoutMs,
}: Probe): Promise<Echo | null> {
  const payload = Buffer.alloc(PAYLOAD_BYTES);
  return new Promise((resolve) => {
    let close = ignore;
    const finish = (text?: string): void => {
      clearTimeout(timer);
      close();
      close = ignore;
      resolve(text?.length === PAYLOAD_BYTES ? (JSON.parse(text) as Echo) : null);
    };
    const timer = setTimeout(finish, timeoutMs);
    if (protocol === 'tcp') {
      const socket = connect({
        host: address,
        port: port ?? TCP_PORT,
        ...(localAddress && { localAddress }),
      });
      let text = '';
      close = () => void socket.destroy();
      socket.on('data', (data) => (text += data)).on('error', () => finish());
      socket.on('end', () => finish(text)).write(payload);
      return;
    }
    // The first datagram in each direction may only discover the path MTU.
    const socket = openUdpSocket(localAddress).on('message', (data) => finish(data.toString()));
    const send = (): void => socket.send(payload, port ?? UDP_PORT, address, ignore);
    const retries = setInterval(send, Math.min(UDP_RETRY_MS, timeoutMs / 4));
    close = () => {
      clearInterval(retries);
      socket.close();
    };
    send();
  });
}

function readFileOrEmpty(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

const HANDLERS = {
  /** Returns the machine's overlay addresses, and whether it forwards IPv4. */
  inspect() {
    // Node's own list omits a bridge that has no carrier.
    const text = execFileSync('ip', ['-o', 'address'], { encoding: 'utf8' });
    const addresses = [...text.matchAll(/(?<!tailscale0 +) inet6? ([^/ ]+)/g)].map(
      ([, address = '']) => address,
    );
    return {
      ipv4: addresses.filter((address) => address.startsWith('10.')),
      ipv6: addresses.filter((address) => isIPv6(address) && address.startsWith('fd')),
      forwards: readFileOrEmpty('/proc/sys/net/ipv4/conf/weave/forwarding').trim() === '1',
    };
  },
  probe: sendProbe,
  /** Returns whether an ARP request for an address is answered. */
  arp(request: { device: string; address: string; timeoutMs: number }): Promise<boolean> {
    const seconds = `${Math.ceil(request.timeoutMs / 1000)}`;
    const args = ['arping', '-f', '-w', seconds, '-I', request.device, request.address];
    return new Promise((resolve) => execFile('busybox', args, (error) => resolve(error === null)));
  },
  async weave({ args, isTerminal }: { args: readonly string[]; isTerminal: boolean }) {
    const { runWeave } = await import('./resident-cli.ts');
    // An agent is killed, so it would never write the cache for the next one.
    flushCompileCache();
    return await runWeave(args, isTerminal);
  },
  /** Returns the IPv4 addresses of a name, or an error code such as `ESERVFAIL`. */
  async resolve(query: { name: string; resolvConf: string; timeoutMs: number }) {
    const server = /^nameserver (\S+)/m.exec(readFileOrEmpty(query.resolvConf))?.[1];
    if (server === undefined) return 'no name server is configured';
    const resolver = new Resolver({ timeout: query.timeoutMs, tries: 1 });
    resolver.setServers([server]);
    return await resolver
      .resolve4(query.name)
      .catch(({ code }: { code: string }) => (/ENOTFOUND|ENODATA/.test(code) ? [] : code));
  },
  sendBeacons(wanted: readonly Beacon[]): void {
    for (const { socket } of beacons) socket.close();
    beacons = wanted.map((beacon) => ({ beacon, socket: openUdpSocket(beacon.localAddress) }));
  },
  /** Returns the label and source address of each beacon that has arrived since the last call. */
  takeBeacons(): [string, string][] {
    const received = [...receivedBeacons];
    receivedBeacons.clear();
    return received;
  },
};

export type AgentMethods = typeof HANDLERS;

serve();
setInterval(() => {
  for (const { beacon, socket } of beacons) {
    socket.send(
      BEACON_PREFIX + JSON.stringify(beacon),
      beacon.port ?? UDP_PORT,
      beacon.address,
      ignore,
    );
  }
}, BEACON_INTERVAL_MS);
createInterface(process.stdin)
  .on('close', () => process.exit())
  .on('line', async (line) => {
    const [number, method, argument] = JSON.parse(line) as [number, keyof AgentMethods, never];
    console.log(JSON.stringify([number, await HANDLERS[method](argument)]));
  });
