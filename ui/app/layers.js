// Puts a directed graph into columns, callers left of whom they call, with few crossings. Pure: sizes in, coordinates
// out.

const SWEEPS = 8,
  MAX_COLUMNS = 7,
  BOX_GAP = 20,
  LINE_GAP = 18,
  PORT = 11,
  FRAME = 14,
  TITLE = 22;

/** The edges that close a cycle when one walks along the others. */
function closing(ids, next) {
  const state = new Map(),
    found = new Set();
  for (const start of ids) {
    if (state.has(start)) continue;
    const path = [[start, 0]];
    state.set(start, "open");
    while (path.length) {
      const top = path.at(-1),
        id = top[0],
        to = next.get(id)[top[1]];
      top[1] += 1;
      if (to === undefined) {
        state.set(id, "done");
        path.pop();
      } else if (state.get(to) === "open") found.add(`${id}\n${to}`);
      else if (!state.has(to)) {
        state.set(to, "open");
        path.push([to, 0]);
      }
    }
  }
  return found;
}

/** The column of each box: right of its callers, except in cycles and where that would take too many columns. */
function levels(ids, edges) {
  const next = new Map(ids.map((id) => [id, []])),
    called = new Set(edges.map((edge) => edge.to));
  for (const { from, to } of edges) next.get(from).push(to);
  const back = closing(
    ids.toSorted((a, b) => Number(called.has(a)) - Number(called.has(b))),
    next,
  );
  const level = new Map(ids.map((id) => [id, 0])),
    before = new Map(level),
    after = new Map(ids.map((id) => [id, []]));
  for (const edge of edges) {
    const [from, to] = back.has(`${edge.from}\n${edge.to}`) ? [edge.to, edge.from] : [edge.from, edge.to];
    after.get(from).push(to);
    before.set(to, before.get(to) + 1);
  }
  const ready = ids.filter((id) => !before.get(id)),
    roots = [...ready];
  for (const id of ready) {
    for (const to of after.get(id)) {
      level.set(to, Math.max(level.get(to), level.get(id) + 1));
      before.set(to, before.get(to) - 1);
      if (!before.get(to)) ready.push(to);
    }
  }
  for (const id of roots)
    if (after.get(id).length) level.set(id, Math.min(...after.get(id).map((to) => level.get(to))) - 1);
  const depth = Math.max(...level.values()) + 1;
  if (depth > MAX_COLUMNS) for (const [id, at] of level) level.set(id, Math.floor((at * (MAX_COLUMNS - 2)) / depth));
  return level;
}

const mean = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;

/** Each cell goes to where its neighbours are on average, from the left and from the right in turn. */
function order(columns) {
  const note = (column) =>
    column.forEach((cell, at) => {
      cell.y = (at + 0.5) / column.length;
    });
  columns.forEach(note);
  for (let sweep = 0; sweep < SWEEPS; sweep += 1) {
    for (const column of sweep % 2 ? columns : columns.toReversed()) {
      for (const cell of column) {
        const others = sweep % 2 ? cell.before : cell.after;
        cell.wanted = others.length ? mean(others.map((other) => other.y)) : cell.y;
      }
      note(column.sort((a, b) => a.lane - b.lane || a.wanted - b.wanted));
    }
  }
}

/**
 * Moves the cells of a column as near to their `wanted` heights as their order and sizes allow (isotonic regression).
 */
function settle(cells) {
  const blocks = [];
  let offset = 0;
  cells.forEach((cell, at) => {
    const above = cells[at - 1];
    if (above) offset += (above.height + cell.height) / 2 + (above.height || cell.height ? BOX_GAP : LINE_GAP);
    cell.offset = offset;
    const block = { cells: [cell], y: cell.wanted - offset };
    while (blocks.length && blocks.at(-1).y > block.y) {
      block.cells.unshift(...blocks.pop().cells);
      block.y = mean(block.cells.map((one) => one.wanted - one.offset));
    }
    blocks.push(block);
  });
  for (const block of blocks) for (const cell of block.cells) cell.y = block.y + cell.offset;
}

/** Gives the cells of one lane their heights, so that lines are as straight as they can be. */
function straighten(columns) {
  for (let sweep = 0; sweep <= 2 * SWEEPS; sweep += 1) {
    for (const column of sweep % 2 ? columns : columns.toReversed()) {
      for (const cell of column) {
        const others = [...cell.before, ...cell.after].filter((other) => other.lane === cell.lane);
        // The pull to the middle keeps the picture from growing tall.
        cell.wanted = sweep && others.length ? 0.85 * mean(others.map((other) => other.y)) : 0;
      }
      settle(column);
    }
  }
}

/** Stacks the lanes, and returns a frame for each that has a name. */
function stack(columns, lanes) {
  const floor = columns.map(() => 0);
  return lanes.flatMap((name, lane) => {
    const own = columns.map((column) => column.filter((cell) => cell.lane === lane)),
      cells = own.flat(),
      margin = name ? FRAME : 0;
    straighten(own);
    const span = (some) => [Math.min(...some.map((cell) => cell.column)), Math.max(...some.map((cell) => cell.column))];
    const top = (some) => Math.min(...some.map((cell) => cell.y - cell.height / 2)) - margin - (name ? TITLE : 0);
    const bottom = (some) => Math.max(...some.map((cell) => cell.y + cell.height / 2)) + margin;
    const [first, last] = span(cells),
      shift = Math.max(...floor.slice(first, last + 1)) - top(cells),
      boxes = cells.filter((cell) => cell.height);
    for (const cell of cells) cell.y += shift;
    floor.fill(bottom(cells) + BOX_GAP, first, last + 1);
    return name ? [{ name, span: span(boxes), y: top(boxes), height: bottom(boxes) - top(boxes) }] : [];
  });
}

/**
 * Lays out `boxes` (`{ id, width, height, lane }`) and the `edges` (`{ from, to }`) between different ones, in about
 * the width `room`. Boxes of a lane share a frame. Every line has its own place at both boxes, which grow to make room.
 * @returns {{width: number, height: number, gap: number, cells: Map<string, any>, frames: any[], routes: number[][][]}}
 * `cells` have `x`, the middle `y`, `width`, `height` and `column`; a route is the points of a line from caller to
 * upstream, between which it bends and runs straight in turn
 */
export function layers(boxes, edges, room) {
  const level = levels(
      boxes.map((box) => box.id),
      edges,
    ),
    used = [...new Set(level.values())].sort((a, b) => a - b),
    columns = used.map(() => []);
  const lanes = [...new Set(boxes.toSorted((a, b) => level.get(a.id) - level.get(b.id)).map((box) => box.lane))];
  const add = (cell) => {
    columns[cell.column].push(Object.assign(cell, { before: [], after: [], left: [], right: [] }));
    return cell;
  };
  const cells = new Map(
    boxes.map((box) => [
      box.id,
      add({ ...box, column: used.indexOf(level.get(box.id)), lane: lanes.indexOf(box.lane) }),
    ]),
  );
  const chains = edges.map(({ from, to }) => {
    const isBack = cells.get(from).column > cells.get(to).column,
      [first, last] = (isBack ? [to, from] : [from, to]).map((id) => cells.get(id)),
      chain = [first];
    for (let column = first.column + 1; column < last.column; column += 1)
      chain.push(add({ column, height: 0, width: 0, lane: last.lane }));
    chain.push(last);
    const isLoop = first.column === last.column,
      ports = [
        { other: chain[1], y: 0 },
        { other: chain.at(-2), y: 0 },
      ];
    if (!isLoop)
      chain.forEach((cell, at) => {
        if (at) {
          cell.before.push(chain[at - 1]);
          chain[at - 1].after.push(cell);
        }
      });
    first.right.push(ports[0]);
    (isLoop ? last.right : last.left).push(ports[1]);
    return { chain, ports, isBack, isLoop };
  });
  for (const cell of cells.values())
    cell.height = Math.max(cell.height, PORT * (Math.max(cell.left.length, cell.right.length) + 1));
  order(columns);
  const frames = stack(columns, lanes),
    widths = columns.map((column) => Math.max(...column.map((cell) => cell.width)));
  const taken = widths.reduce((sum, width) => sum + width, 0),
    gap = Math.min(220, Math.max(edges.length > 30 ? 96 : 62, (room - taken) / (columns.length - 1 || 1)));
  // Gaps that many lines cross get more of the room.
  const crowds = columns.slice(0, -1).map((column) => 3 + column.reduce((sum, cell) => sum + cell.after.length, 0));
  const gaps = [...crowds.map((crowd) => (gap > 160 ? gap : Math.max(60, (gap * crowd) / mean(crowds)))), 0];
  let x = frames.length ? FRAME : 0;
  columns.forEach((column, at) => {
    for (const cell of column) {
      Object.assign(cell, { x, width: widths[at] });
      for (const ports of [cell.left, cell.right]) {
        const step = Math.min(1.6 * PORT, cell.height / (ports.length + 1));
        ports
          .sort((a, b) => a.other.y - b.other.y)
          .forEach((port, number) => {
            port.y = cell.y + step * (number - (ports.length - 1) / 2);
          });
      }
    }
    x += widths[at] + gaps[at];
  });
  const routes = chains.map(({ chain, ports, isBack, isLoop }) => {
    const [first, last] = [chain[0], chain.at(-1)];
    const points = [
      [first.x + first.width, ports[0].y],
      ...chain.slice(1, -1).flatMap((cell) => [
        [cell.x, cell.y],
        [cell.x + cell.width, cell.y],
      ]),
      [last.x + (isLoop ? last.width : 0), ports[1].y],
    ];
    return isBack ? points.reverse() : points;
  });
  for (const frame of frames) {
    frame.x = columns[frame.span[0]][0].x - FRAME;
    frame.width = columns[frame.span[1]][0].x + widths[frame.span[1]] + FRAME - frame.x;
  }
  const margin = frames.length ? FRAME : 0,
    loops = columns.at(-1).some((cell) => cell.right.length) ? 50 : 0;
  return {
    width: x + margin + loops,
    height: Math.max(...columns.flat().map((cell) => cell.y + cell.height / 2)) + margin,
    gap,
    cells,
    frames,
    routes,
  };
}
