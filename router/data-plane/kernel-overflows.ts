/**
 * Counts what the kernel drops because the data plane does not read its UDP sockets or its TAP
 * device in time. The data plane never sees those packets. Source: proc_pid_net(5).
 */

import { readSocketsOrNone } from '../../lib/core/io/socket-table.ts';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';

/** A queue that has overflowed was full, so at least this many packets have been read since. */
const MIN_PACKETS_READ = 100;
/** The position of `Transmit drop` among an interface's columns in /proc/net/dev. */
const TRANSMIT_DROPS_COLUMN = 11;

const readNetFile = (name: string): string => readTextOrNull(`/proc/thread-self/net/${name}`) ?? '';

export class KernelOverflows {
  socket = 0;
  tap = 0;
  /** The namespace's datagrams with a bad checksum, which a socket counts among its drops. */
  corruptDatagrams = 0;
  #packetsRead = 0;
  #bufferErrors = 0;

  /**
   * Updates the totals. It reads nothing while the data plane is idle.
   * @param packetsRead The total that the data plane has read from the sockets and the device.
   */
  update(packetsRead: number, tapName: string, ports: readonly number[]): void {
    if (Math.abs(packetsRead - this.#packetsRead) < MIN_PACKETS_READ) return;
    this.#packetsRead = packetsRead;
    this.tap = parseTransmitDrops(readNetFile('dev'), tapName);
    const statistics = readNetFile('snmp') + readNetFile('snmp6');
    this.corruptDatagrams = parseUdpStatistic(statistics, 'InCsumErrors');
    const bufferErrors = parseUdpStatistic(statistics, 'RcvbufErrors');
    // The table of sockets can be long, so it is read only if some socket has overflowed.
    if (bufferErrors === this.#bufferErrors) return;
    this.#bufferErrors = bufferErrors;
    this.socket = readSocketsOrNone('udp')
      .filter(({ localPort }) => ports.includes(localPort))
      .reduce((sum, { drops }) => sum + drops, 0);
  }
}

function parseTransmitDrops(text: string, name: string): number {
  const line = text.split('\n').find((each) => each.trimStart().startsWith(`${name}:`));
  return Number(line?.split(':')[1]?.trim().split(/\s+/)[TRANSMIT_DROPS_COLUMN] ?? 0);
}

/** Sums a counter of both families. IPv4 has a line of names and a line of values. */
function parseUdpStatistic(text: string, name: string): number {
  const [names = [], values = []] = (text.match(/^Udp: .*/gm) ?? []).map((line) => line.split(' '));
  const ipv6 = new RegExp(`^Udp6${name}\\s+(\\d+)`, 'm').exec(text)?.[1];
  return Number(values[names.indexOf(name)] ?? 0) + Number(ipv6 ?? 0);
}
