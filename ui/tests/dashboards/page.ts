// The page's modules that compute a panel, to be built as the page is: with the library made small.
export {panelOf, readBoard} from '../../src/board/model.ts'
export {current} from '../../src/grafana/migrate.ts'
export {pictureOf} from '../../src/grafana/picture.ts'
export {obstacleOf} from '../../src/grafana/plan.ts'
