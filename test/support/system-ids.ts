/** Builds a host's `SystemIds` from strings. */
import { encodeUtf8 } from '../../lib/core/bytes.ts';
import type { SystemIds } from '../../router/peers/choose-peer-name.ts';

export function systemIdsOf(machineId: string, hardwareUuid: string, hostName = ''): SystemIds {
  return { machineId: encodeUtf8(machineId), hardwareUuid: encodeUtf8(hardwareUuid), hostName };
}
