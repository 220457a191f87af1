/** Tests finding the remote addresses that the host uses, from /proc/net/tcp and resolv.conf. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseSocketTable } from '../../../../lib/core/io/socket-table.ts';

import { listActiveRemoteAddresses } from '../../../../workloads/host-address-assigner.ts';

const HEAD = '  sl  local_address rem_address   st tx_queue rx_queue\n';
const REST = '00000000:00000000 00:00000000 00000000     0        0 1234';
const IPV4 = `${HEAD}   0: 0100007F:1A7E 00000000:0000 0A ${REST}
   1: 010200C0:0016 05013A0A:C3D4 01 ${REST}
   2: 010200C0:0016 06013A0A:C3D4 06 ${REST}
`;
// A dual-stack listener's IPv4 connections appear in the IPv6 table as IPv4-mapped addresses.
const IPV6 = `${HEAD}\
   0: 0000000000000000FFFF0000010200C0:0016 0000000000000000FFFF00000701280A:C3D4 01 ${REST}
   1: B80D0120000000000000000001000000:0016 B80D0120000000000000000002000000:C3D4 01 ${REST}
`;

test("the router can list the IPv4 addresses of the host's nameservers and TCP peers", () => {
  const found = listActiveRemoteAddresses(parseSocketTable(IPV4 + IPV6), [
    'nameserver 10.33.0.10\nnameserver fd00::1\n',
    '',
  ]);
  assert.deepEqual([...found].sort(), ['10.33.0.10', '10.40.1.7', '10.58.1.5']);
});
