#!/usr/bin/env bash
# updates.sh DIR [PAIR...] builds real updates of image layers for BenchmarkDeltas: DIR/PAIR/{old,new}.tar, and
# {old,new}.BUILDER.gz for each builder in BUILDERS. The name "history" stands for DIR/history.txt, which
# BenchmarkHistory reads. The script keeps what it has finished, so it can be run again.
# It needs Debian 12 on amd64, Go 1.26 (whose gzip is Docker's), npm, a JDK, micromamba, python3, pigz and 10 GB of disk.
# The builder "chunked" runs only if BUILDERS names it, and needs Podman.
# Debian's archive drops old versions, so its packages are pinned by suite. DIR/.layers/*.txt lists their versions.
set -euo pipefail
dir=$(realpath -m "${1:?usage: updates.sh DIR [PAIR...]}") && shift
layers=$dir/.layers work=$dir/.work root=$dir/.work/root
mkdir -p "$layers" "$work"
export CGO_ENABLED=0 GOFLAGS='-buildvcs=false -trimpath'

# Each line has a pair's name, its old layer and its new layer. A layer is a function below and its arguments.
pairs='swagger_p  web,5.17.0            web,5.17.1
swagger_10 web,5.17.0            web,5.17.14
api_1      api,2024-11-01        api,2024-11-15
base       debian,base,bookworm  debian,base,bookworm,again
base_sec   debian,base,bookworm  debian,base,security
caddy_p    conda,caddy,2.11.1    conda,caddy,2.11.2
crane_p    crane,0.19.0          crane,0.19.1
crane_m    crane,0.19.2          crane,0.20.2
helm_p     conda,kubernetes-helm,4.1.0   conda,kubernetes-helm,4.1.1
helm_m     conda,kubernetes-helm,3.16.4  conda,kubernetes-helm,3.17.1
api_10     api,2024-11-01        api,2025-02-01
next_6m    next,2025-01-23       next,2025-07-23
py         debian,py,bookworm    debian,py,security
srv        debian,srv,bookworm   debian,srv,security
trixie     debian,base,bookworm  debian,base,trixie
go_line    program,0.22.1,1      program,0.22.1,2
web_gz     web,5.17.0,gz         web,5.17.1,gz
boot       service,boot,1        service,boot,2
war        service,war,1         service,war,2
shaded     service,shaded,1      service,shaded,2
boot_dep   service,boot,1        service,boot,2,security
maven      maven,3.9.8           maven,3.9.9
closure    package,google-closure-compiler-java,20261011.0.0  package,google-closure-compiler-java,20261015.0.0
allure_p   package,allure-commandline,2.43.0  package,allure-commandline,2.44.0
allure_m   package,allure-commandline,2.34.1  package,allure-commandline,2.44.0
jre        debian,jre,bookworm   debian,jre,security
other_repo service,boot,1        service,boot,3,other
new_step   debian,base,bookworm  upgraded'

crane() { GOBIN=$root/usr/bin go install -ldflags='-s -w' "github.com/google/go-containerregistry/cmd/crane@v$1"; }
conda() {
	micromamba create -qy -p "$work/conda" --no-deps --override-channels -c conda-forge "$1=$2"
	install -D -t "$root/usr/bin" "$work/conda/bin/${1#kubernetes-}" && rm -r "$work/conda"
}
maven() {
	micromamba create -qy -p "$work/conda" --no-deps --override-channels -c conda-forge "maven=$1"
	cp -rL "$work/conda/opt" "$root" && rm -r "$work/conda"
}
package() { mkdir "$root/www" && cd "$work" && tar -xmf "$(npm pack -s "$1@$2")" -C "$root/www" --strip 1; }

# web unpacks a web bundle. With $2, its scripts are there only as Node.js compresses them.
web() {
	package swagger-ui-dist "$1"
	[[ -z ${2-} ]] || node -e 'for (const f of process.argv.slice(1)) {
		fs.writeFileSync(f + ".gz", zlib.gzipSync(fs.readFileSync(f), {level: 9})); fs.rmSync(f); }' "$root"/www/*.js
}

# program builds a Go program with debug sections from crane's commands of the release $1. Version $2 has that many checks.
program() {
	mkdir -p "$work/program-$1" && cd "$work/program-$1"
	{
		echo 'package main; import ("os"; "github.com/google/go-containerregistry/cmd/crane/cmd"); func main() {'
		for i in $(seq "$2"); do echo "if os.Getenv(\"STOP_$i\") != \"\" { os.Exit($i) }"; done
		echo 'if cmd.Root.Execute() != nil { os.Exit(1) } }'
	} >main.go
	[[ -e go.sum ]] || { echo 'module program' >go.mod && go get "github.com/google/go-containerregistry@v$1" && go mod tidy; }
	go build -o "$root/usr/bin/app"
}

# service builds version $2 of a Java service from Debian's libraries. Its own code is a class and the classes of
# commons-lang3. $1 is its form: boot stores its jars, war compresses them again, and shaded unpacks them. With $3
# "security" the libraries have their updates, and with "other" it is another service, which does without Netty.
service() {
	local suite=bookworm build=$work/service deb one
	[[ ${3-} != security ]] || suite=security
	rm -rf "$build" && mkdir -p "$build"/{debs,classes,lib} && cd "$build"
	for deb in $(debs lib{tomcat10-embed,spring-web-servlet,spring-jdbc,jackson2-databind,logback,netty,guava,bcprov,commons-lang3}-java); do
		[[ $deb != *-java_* || ${3-}$deb = otherlibnetty* ]] || dpkg-deb -x "$work/debs/$deb" debs
	done
	find debs -type f -name '*.jar' -exec cp -pt lib {} +
	echo "public class Price { static long of(long n) { return n > $2 ? n * 95 : n * 100; } }" >Price.java
	for one in lib/commons-lang3*.jar; do unzip -qo "$one" -d classes && rm "$one"; done
	javac -d classes Price.java && find classes -exec touch -d "2025-08-0$2" {} +
	jar cfM "lib/service-1.$2.jar" -C classes .
	case $1 in
	boot) jar cfM0 "$root/app.jar" lib ;;
	war) jar cfM "$root/app.war" lib ;;
	shaded)
		for one in lib/*.jar; do unzip -qn "$one" -d classes; done
		find classes -type d -exec touch -d "2025-08-0$2" {} + && jar cfM "$root/app.jar" -C classes . ;;
	esac
}

# modules installs the versions that were the newest on the day $1, of the dependencies too.
modules() {
	mkdir "$root/app" && cd "$root/app" && echo '{"name": "app", "private": true}' >package.json
	npm install --before "$1" --ignore-scripts --no-audit --no-fund --loglevel error "${@:2}"
}
api() { modules "$1" express@4 axios@1 pg@8 mongoose@8 ioredis@5 pino@9 zod@3 lodash@4 date-fns@4 typescript@5 \
	jsonwebtoken@9 @aws-sdk/client-s3@3; }
next() { modules "$1" next@15 react@19 react-dom@19; }

# debs downloads the packages that an empty system needs for "$@" from $suite, and prints their files.
debs() {
	local state=$work/apt-$suite
	local apt=(apt-get -qq -o "Dir::State=$state" -o "Dir::State::status=$state/status" -o "Dir::Cache=$state"
		-o "Dir::Etc::SourceList=$state/sources.list" -o Dir::Etc::SourceParts=- -o APT::Sandbox::User="$(id -un)"
		-o Dir::Cache::pkgcache=pkgcache.bin -o Dir::Cache::archives="$work/debs" --no-install-recommends)
	if [[ ! -e $state/status ]]; then
		mkdir -p "$state/lists/partial" "$work/debs/partial"
		archive bookworm "${suite/security/bookworm}" >"$state/sources.list"
		[[ $suite != security ]] || archive bookworm-security bookworm-security >>"$state/sources.list"
		"${apt[@]}" update -o Dir::State::status=/dev/null --error-on=any >&2 && touch "$state/status"
	fi
	"${apt[@]}" install -y --download-only "$@" >&2
	"${apt[@]}" install -s "$@" | sed -nE 's/^Inst (\S+) \((\S+) .*\[(\w+)\]\).*/\1_\2_\3.deb/p' | sed s/:/%3a/ | sort
}
# archive prints a source for the suite $2, at the address from which this machine takes the suite $1.
archive() { apt-get indextargets --format "deb \$(REPO_URI) $2 main" "Codename: $1" 'Origin: Debian' | sort -u; }

base=('?essential' '?priority(required)' apt usr-is-merged)

# debian unpacks a minimal system, or what "apt-get install" adds to it. It runs no scripts of the packages.
debian() {
	local suite=$2 info=$root/var/lib/dpkg/info more deb
	case $1 in
	py) more=(python3 python3-numpy python3-pip) ;;
	jre) more=(openjdk-17-jre-headless) ;;
	node) more=(nodejs) ;;
	srv) more=(nginx php8.2-fpm php8.2-pgsql php8.2-mysql postgresql-client mariadb-client) ;;
	esac
	debs "${base[@]}" >"$work/base"
	[[ $1 = base ]] || debs "${base[@]}" "${more[@]}" | comm -13 "$work/base" - >"$work/$1"
	cp "$work/$1" "$layers/$1,$2.txt" && mkdir -p "$info" "$root"/usr/{bin,sbin,lib,lib64}
	ln -s usr/{bin,sbin,lib,lib64} "$root"
	while read -r deb; do
		local file=$work/debs/$deb
		[[ -e $file.tar ]] || { dpkg-deb --fsys-tarfile "$file" >"$work/part"; mv "$work/part" "$file.tar"; }
		tar -xvf "$file.tar" -C "$root" --keep-directory-symlink >"$info/${deb%%_*}.list"
		dpkg-deb --ctrl-tarfile "$file" | tar -x -C "$info" --transform "s,^\./\(.\),${deb%%_*}.\1,"
	done <"$work/$1"
	cat "$info"/*.control >"$info/../status" && rm "$info"/*.control
	[[ $1 != py ]] || python3 -m compileall -qq -s "$root" -p / "$root"/usr/lib/python3* || true
	find "$root" -type d -exec touch {} +
}

# upgraded unpacks what "apt-get upgrade" writes on the minimal system.
upgraded() {
	local deb
	suite=bookworm debs "${base[@]}" >"$work/base"
	for deb in $(suite=security debs "${base[@]}" | comm -13 "$work/base" -); do
		dpkg-deb -x "$work/debs/$deb" "$root"
	done
}

# layer builds the layer $1 as if on the day $2, which becomes the time of each file that the build writes.
layer() {
	[[ ! -e $layers/$1.tar ]] || return 0
	rm -rf "$root" && mkdir "$root" && touch -d '2 seconds ago' "$work/start"
	(IFS=, read -ra call <<<"$1" && "${call[@]}") </dev/null
	find "$root" -newer "$work/start" -exec touch -h -d "$2" {} +
	tar -cf "$work/part" -C "$root" --sort=name --owner=0 --group=0 --numeric-owner .
	mv "$work/part" "$layers/$1.tar"
}

gz_docker() { "$work/gz/gz" docker; }
gz_crane() { "$work/gz/gz" crane; }
gz_podman() { "$work/gz/gz" podman; }
# gz_chunked lets Podman itself write zstd:chunked. The file's name ends in .gz all the same.
gz_chunked() {
	local podman=(podman --root "$work/podman" --runroot "$work/podman-run" --storage-driver vfs --events-backend none)
	"${podman[@]}" import -q - layer >&2 && rm -rf "$work/pushed"
	"${podman[@]}" push -q --compression-format zstd:chunked layer "oci:$work/pushed" >&2
	cat "$work/pushed/blobs/sha256/$(ls -S "$work/pushed/blobs/sha256" | head -1)" && "${podman[@]}" rmi layer >&2
}
gz_pigz() { pigz -n; }
gz_zlib() { python3 -c 'import sys, gzip, shutil
with gzip.GzipFile("", "wb", 6, sys.stdout.buffer, 0) as w: shutil.copyfileobj(sys.stdin.buffer, w)'; }
[[ -x $work/gz/gz ]] || (
	mkdir -p "$work/gz" && cd "$work/gz" && echo 'module gz' >go.mod
	echo 'package main; import ("compress/gzip"; "io"; "log"; "os"; "github.com/klauspost/pgzip")
	func main() {
		fast, _ := gzip.NewWriterLevel(os.Stdout, gzip.BestSpeed)
		w := map[string]io.WriteCloser{
			"docker": gzip.NewWriter(os.Stdout), "crane": fast, "podman": pgzip.NewWriter(os.Stdout)}[os.Args[1]]
		if _, err := io.Copy(w, os.Stdin); err != nil { log.Fatal(err) }
		if err := w.Close(); err != nil { log.Fatal(err) }
	}' >main.go
	go get github.com/klauspost/pgzip@v1.3.0 github.com/klauspost/compress@v1.20.3 && go build
)

# compress writes the layer $1 as $builder compresses it.
compress() {
	[[ -e $layers/$1.$builder.gz ]] || { "gz_$builder" <"$layers/$1.tar" >"$work/part"; mv "$work/part" "$layers/$1.$builder.gz"; }
}

# place links the layer $3 into the pair $1 as its side $2, both plain and compressed.
place() {
	compress "$3" && mkdir -p "$dir/$1"
	ln -f "$layers/$3.tar" "$dir/$1/$2.tar" && ln -f "$layers/$3.$builder.gz" "$dir/$1/$2.$builder.gz"
}
for builder in ${BUILDERS:-docker crane podman zlib pigz}; do
	while read -r pair old new; do
		[[ $# = 0 || " $* " = *" $pair "* ]] || continue
		layer "$old" '2025-08-04 09:12:31 UTC'; layer "$new" '2025-08-19 15:47:06 UTC'
		place "$pair" old "$old"; place "$pair" new "$new"
		echo "$pair $builder"
	done <<<"$pairs"
done

# The history has ten releases of three services. A line has a ref and its layers. The Java service is Allure, whose
# releases update their libraries. The others update theirs in release 6. Release 9 has Debian's security updates.
[[ $# = 0 || " $* " = *" history "* ]] || exit 0
builder=docker allure=(- 2.36.0 2.37.0 2.38.0 2.38.1 2.39.0 2.40.0 2.41.0 2.42.0 2.43.0 2.44.0)
for n in {1..10}; do
	system=bookworm commands=0.21.0 modules=2024-11-01
	((n < 6)) || commands=0.22.1 modules=2025-02-01
	((n < 9)) || system=security
	for image in "java debian,jre,$system package,allure-commandline,${allure[n]}" "go program,$commands,$n" \
		"node debian,node,$system api,$modules web,5.17.$((n - 1))"; do
		printf 'shop/%s:%d' "${image%% *}" "$n"
		for one in "debian,base,$system" ${image#* }; do
			layer "$one" "2025-09-$((n + 10)) 10:00:00 UTC" >&2 && compress "$one"
			printf ' .layers/%s.docker.gz' "$one"
		done
		echo
	done
done >"$work/history" && mv "$work/history" "$dir/history.txt"
