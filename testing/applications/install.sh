# shellcheck shell=bash
# Installs and compiles the applications below CACHE. `run` and `run-ledger` source this file.
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${CACHE:-$here/../../target/applications}
mkdir -p "$cache"
cache=$(cd "$cache" && pwd)

# Usage: build_java jakarta|javax POM SOURCE...
# Compiles the sources for that package of JMS, and writes the class path to $cache/PACKAGE/classpath.
build_java() {
  local package=$1 pom=$2 build=$cache/$1 checksum
  shift 2
  mkdir -p "$build"

  if ! cmp -s "$pom" "$build/pom.xml"; then
    MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS:-}" mvn -B -q -f "$pom" \
      org.apache.maven.plugins:maven-dependency-plugin:3.6.1:build-classpath -Dmdep.outputFile="$build/libraries"
    cp "$pom" "$build/pom.xml"
  fi

  checksum=$(cat "$pom" "$@" | cksum)
  if ! grep -qsx "$checksum" "$build/checksum"; then
    rm -rf "$build/src"
    mkdir "$build/src"
    cp "$@" "$build/src"
    sed -i "s/jakarta\.jms/$package.jms/" "$build"/src/*.java
    javac -J-XX:TieredStopAtLevel=1 -proc:none -cp "$(cat "$build/libraries")" -d "$build/classes" "$build"/src/*.java
    echo "$checksum" >"$build/checksum"
  fi
  echo "$build/classes:$(cat "$build/libraries")" >"$build/classpath"
}

if ! cmp -s "$here/requirements.txt" "$cache/requirements.txt"; then
  python3 -m venv "$cache/venv"
  "$cache/venv/bin/pip" install --quiet --disable-pip-version-check -r "$here/requirements.txt"
  cp "$here/requirements.txt" "$cache"
fi

build_java jakarta "$here/pom.xml" "$here"/src/*.java "$here"/apps/{jms,spring-amqp}/*.java
build_java javax "$here/pom-javax.xml" "$here"/apps/jms/*.java

export CACHE=$cache PYTHONPATH=$here PYTHONDONTWRITEBYTECODE=1
