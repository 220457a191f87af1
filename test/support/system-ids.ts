/** Builds a host's `SystemIds` from strings. */
import { utf8 } from '../../core/bytes.js';
import type { SystemIds } from '../../router/peers/derive-peer-name.js';

export function systemIdsOf(machineId: string, hardwareUuid: string, hostName = ''): SystemIds {
  return { machineId: utf8(machineId), hardwareUuid: utf8(hardwareUuid), hostName };
}
