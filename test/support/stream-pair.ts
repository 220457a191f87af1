/** Two stream ports with a wire between them, whose datagrams the caller delivers or drops. */
import { createHmac, hkdfSync } from 'node:crypto';
import { extractX25519PublicKey, HostKey } from '../../lib/core/crypto/host-key.ts';
import { type Endpoint, parseIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { type StreamEvent, StreamPort } from '../../mesh/pair/stream-port.ts';
import { SeededRandom } from '../sim/world/seeded-random.ts';

const KEYS = [1, 2].map((seed) => new HostKey(new Uint8Array(32).fill(seed)));

export class StreamEnd {
  readonly name: PeerName;
  readonly address: Endpoint;
  readonly port: StreamPort;
  readonly events: StreamEvent[] = [];
  /** The datagrams that have been sent, and not yet taken off the wire. */
  readonly sent: { to: Endpoint; datagram: Uint8Array }[] = [];
  connId = 0;

  /** @param number 1 for the initiator, or 2 for the responder. */
  constructor(number: 1 | 2, seed: number = number) {
    this.name = number as PeerName;
    this.address = { ip: parseIp(`192.0.2.${number}`), port: 6783 };
    const hostKey = KEYS[number - 1] as HostKey;
    this.port = new StreamPort(this.name, {
      keys: { hostKey, keyOf: (peer) => KEYS[peer - 1]?.publicKey ?? null },
      random: new SeededRandom(seed),
      send: (to, datagram) => this.sent.push({ to, datagram }),
      setAliases: () => {},
      accepts: () => true,
      onEvent: (event, nowMs) => {
        this.events.push(event);
        this.connId = event.connId;
        // The initiator speaks first, as a session does.
        if (event.type === 'opened' && event.isInitiator) this.port.probe(event.connId, nowMs);
      },
      countEvent: () => {},
    });
    this.port.addPeer((3 - number) as PeerName, 0);
  }

  /** Adds this end's alias and MAC to arbitrary bytes, following spec/protocol.md 10.3. */
  sign(body: Uint8Array): Uint8Array {
    const [own, other] = (this.name === 1 ? KEYS : KEYS.toReversed()) as [HostKey, HostKey];
    const secret = own.agreementKeyPair.agreeWith(extractX25519PublicKey(other.publicKey));
    const names = Buffer.from(`00000000000${this.name}00000000000${3 - this.name}`, 'hex');
    const info = Buffer.concat([Buffer.from('weave-net 3 stream'), names]);
    const keys = Buffer.from(hkdfSync('sha256', secret, '', info, 38));
    const content = Buffer.concat([keys.subarray(0, 6), body]);
    const mac = createHmac('sha256', keys.subarray(6)).update(content).digest();
    return Buffer.concat([content, mac.subarray(0, 16)]);
  }

  get received(): Buffer {
    return Buffer.concat(
      this.events.flatMap((event) => (event.type === 'data' ? event.bytes : [])),
    );
  }
}

/** Delivers datagrams in both directions until none is left. Returns them in order. */
export function exchange(a: StreamEnd, b: StreamEnd, nowMs = 0): Uint8Array[] {
  const all: Uint8Array[] = [];
  while (a.sent.length + b.sent.length > 0) {
    const [from, to] = a.sent.length > 0 ? [a, b] : [b, a];
    for (const { datagram } of from.sent.splice(0)) {
      all.push(datagram);
      to.port.handleDatagram(datagram, from.address, nowMs);
    }
  }
  return all;
}

/** Opens a stream from `a` to `b`. `datagrams` is a hello, a welcome, data and its ack. */
export function openStream() {
  const [a, b] = [new StreamEnd(1), new StreamEnd(2)];
  a.port.sendHello(b.name, b.address);
  return { a, b, datagrams: exchange(a, b) };
}
