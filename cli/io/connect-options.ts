/**
 * For `net.connect` with a name that has several addresses. Node ends the attempt at the first when
 * it begins the next one, by default after 250 ms: too early for hosts that are far away.
 */
export const PATIENTLY = { autoSelectFamilyAttemptTimeout: 3_000 } as const;
