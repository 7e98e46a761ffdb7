# Asks the application on $PORT for two items, and for two paths that it does not have.
curl -s --retry 60 --retry-delay 1 --retry-connrefused "http://127.0.0.1:$PORT/"{items/1,items/2,no,never} > /dev/null
