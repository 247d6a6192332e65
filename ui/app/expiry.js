// How long certificates last, told in time.

import { state } from "./dom.js";

const DAY = 86_400_000;
/** Days before its end from which on a certificate is worth a word. */
export const SOON_DAYS = 30;
export const daysLeft = (until) => Math.floor((new Date(until).getTime() - Date.now()) / DAY);

/** How long a certificate lasts, as a state that warns in time. */
export function lasting(until) {
  const days = daysLeft(until);
  if (days < 0) return state("critical", "expired");
  return state(
    days < SOON_DAYS ? "warning" : "passing",
    days > 800 ? `${Math.floor(days / 365)} years left` : `${days} days left`,
  );
}
